# SPDX-License-Identifier: BSD-2-Clause
"""Tests that XDP ignores frames for another host's MAC address, which a switch may flood."""

from __future__ import annotations

import pytest

from tests.golden.packets import ethernet, ip, tcp
from tests.golden.world import State
from tests.kernel.dataplane_fixture import HostUnderTest


@pytest.mark.parametrize(
    ("state", "flags", "ending", "mac"),
    [
        (State.OTHER, "A", "stray_forwarded", "02:00:00:00:0f:01"),
        (State.OTHER, "S", "syn_forwarded", "02:00:00:00:0f:02"),
        (State.ABSENT, "A", "miss_flooded", "02:00:00:00:0f:03"),
    ],
)
def test_frame_for_another_hosts_mac_address_is_passed_unchanged(
    host: HostUnderTest, state: State, flags: str, ending: str, mac: str
) -> None:
    packet = ip(4) / tcp(state, flags)
    theirs = ethernet()
    theirs.dst = mac
    # So far, the MAC address could be a second address of this host.
    assert host.run(bytes(theirs / packet)).ending == ending
    host.plane.peers.add_foreign_mac(bytes.fromhex(mac.replace(":", "")))
    assert host.run(bytes(theirs / packet)).ending == "passed_other_host"
    assert host.run(bytes(ethernet() / packet)).ending == ending
