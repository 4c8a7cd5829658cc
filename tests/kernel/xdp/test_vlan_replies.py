# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the XDP program sends one VLAN tag, although the received frame has lost its own."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

import pytest

from pyxdp_gossip.agent.dataplane.maps.uplink_maps import VLAN_KEPT
from tests.golden.packets import Golden, plain_rows
from tests.golden.templates_of_routes import template
from tests.golden.too_big import too_big_rows
from tests.golden.tunnel import tunnel_rows
from tests.kernel.dataplane_fixture import Pair, host_under_test

ONLY_UPLINK: Final = bytes(4)
TAG: Final = 7
ANSWERED: Final = ("probe_answered", "too_big_answered")
ETHERTYPES: Final = (b"\x08\x00", b"\x86\xdd")


def untagged_rows(ending: str) -> list[Golden]:
    """Returns the untagged golden rows that have this verdict."""
    found = [row for row in tunnel_rows() + too_big_rows() if row.ending == ending]
    return [row for row in found if row.frame[12:14] in ETHERTYPES]


@pytest.mark.parametrize("ending", ANSWERED)
def test_reply_gets_the_vlan_tag_of_the_interface(pair: Pair, ending: str) -> None:
    rows = untagged_rows(ending)
    assert len(rows) > 2
    with host_under_test(pair[0]) as host:
        host.set_flood()
        vlans = host.plane.maps.by_name["uplink_vlans"]
        vlans.update(ONLY_UPLINK, TAG.to_bytes(4, "little"))
        for row in rows:
            verdict = host.run(row.frame)
            tagged = row.output[:12] + b"\x81\x00" + TAG.to_bytes(2) + row.output[12:]
            assert (verdict.ending, verdict.frame) == (ending, tagged), row.description
        stray = next(row for row in tunnel_rows() if row.ending == "delivered_syn")
        # A frame for the stack gets no tag, because the stack already has it.
        assert host.run_golden(stray).frame == stray.output


def test_reply_to_a_frame_that_kept_its_tag_gets_no_second_tag(pair: Pair) -> None:
    rows = [
        row
        for row in tunnel_rows() + too_big_rows()
        if row.ending in ANSWERED and row.frame[12:14] not in ETHERTYPES
    ]
    assert len(rows) > 2
    with host_under_test(pair[0]) as host:
        host.set_flood()
        host.plane.maps.by_name["uplink_vlans"].update(ONLY_UPLINK, TAG.to_bytes(4, "little"))
        for row in rows:
            assert host.run(row.frame).frame == row.output, row.description


@pytest.mark.parametrize(
    ("vlan", "is_received", "is_sent"),
    [
        (TAG, False, True),
        (TAG + VLAN_KEPT, False, False),
        (TAG + VLAN_KEPT, True, True),
        (TAG + 1 + VLAN_KEPT, False, True),
    ],
    ids=["native", "generic", "generic, tag in the frame", "generic, another VLAN"],
)
def test_stray_has_the_templates_tag_unless_the_kernel_inserts_it(
    pair: Pair, vlan: int, is_received: bool, is_sent: bool
) -> None:
    def tagged(frame: bytes, has_tag: bool) -> bytes:
        return frame[:12] + has_tag * (b"\x81\x00" + TAG.to_bytes(2)) + frame[12:]

    rows = [row for row in plain_rows() if row.ending == "miss_flooded"]
    row = next(row for row in rows if row.frame[12:14] in ETHERTYPES)
    with host_under_test(pair[0]) as host:
        flood = template(replace(host.world.flood, vlan=TAG))
        host.namespace.run(host.plane.peers.set_flood_template, flood)
        host.plane.maps.by_name["uplink_vlans"].update(ONLY_UPLINK, vlan.to_bytes(4, "little"))
        assert host.run(tagged(row.frame, is_received)).frame == tagged(row.output, is_sent)
