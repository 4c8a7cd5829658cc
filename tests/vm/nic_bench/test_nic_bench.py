# SPDX-License-Identifier: BSD-2-Clause
"""Tests `python -m bench nic` on virtio-net and igb, which have zero-copy."""

from __future__ import annotations

import pytest

from tests.vm.nic_bench import host


@pytest.mark.timeout(host.TIMEOUT_S)
def test_each_forwarder_passes_its_checks_in_its_mode() -> None:
    # This call also checks the restored ports and the kernel's log.
    _, rows = host.measure(rounds=1)
    for driver in ("virtio_net", "igb"):
        own = [row for row in rows if row["driver"] == driver]
        modes = ["zero-copy", "copy", "native XDP", *["zero-copy"] * 4]
        assert [row["mode"] for row in own] == modes
        assert [row["own_tcp_arrives"] for row in own] == [True] * 6 + [False]
