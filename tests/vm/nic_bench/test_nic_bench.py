# SPDX-License-Identifier: BSD-2-Clause
"""Tests `python -m bench nic` on virtio-net, which has zero-copy."""

from __future__ import annotations

import pytest

from tests.vm.nic_bench import host


@pytest.mark.timeout(host.TIMEOUT_S)
def test_each_forwarder_passes_its_checks_in_its_mode() -> None:
    # This call also checks the restored ports and the kernel's log.
    _, rows = host.measure(rounds=1, has_testpmd=False, has_igb=False)
    assert {row["driver"] for row in rows} == {"virtio_net"}
    modes = ["zero-copy", "copy", "native XDP", "zero-copy", "zero-copy"]
    assert [row["mode"] for row in rows] == modes
    assert [row["own_tcp_arrives"] for row in rows] == [True, True, True, True, False]
