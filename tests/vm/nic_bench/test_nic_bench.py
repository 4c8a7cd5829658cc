# SPDX-License-Identifier: BSD-2-Clause
"""Tests `python -m bench nic` on two drivers with zero-copy, of which igb resets its link."""

from __future__ import annotations

import pytest

from tests.vm.nic_bench import host


@pytest.mark.timeout(host.TIMEOUT_S)
def test_each_forwarder_passes_its_checks_in_its_mode_on_both_drivers() -> None:
    _, rows = host.measure(rounds=1)  # This also checks the restored ports and the kernel's log.
    assert [row["note"] for row in rows if "note" in row] == []
    reflector = {"virtio_net": "zero-copy", "igb": "copy"}
    assert [(row["driver"], row["mode"]) for row in rows] == [
        (driver, mode)
        for driver in reflector
        for mode in ("zero-copy", "copy", "native XDP", reflector[driver], "zero-copy")
    ]
    assert [row["own_tcp_arrives"] for row in rows] == [True, True, True, True, False] * 2
