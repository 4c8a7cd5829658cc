# SPDX-License-Identifier: BSD-2-Clause
"""Tests merged TCP packets in generic mode. Scapy builds the segments that the host must send."""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import replace
from itertools import product
from typing import Any, Final

import pytest
from scapy.layers.inet import IP, TCP
from scapy.layers.l2 import Ether
from scapy.packet import Raw

from pyxdp_gossip.agent.dataplane.programs import tc
from pyxdp_gossip.linux import netlink
from tests.golden.cutting import pieces_of
from tests.golden.formats import FLOOD_MARK, RELAY_MARK, encapsulated
from tests.golden.formats_world import flavoured_world
from tests.golden.packets import OVERHEAD, TAGS, ethernet, patched, signed, tcp
from tests.golden.too_big import destination_options, df, too_big_error
from tests.golden.world import (
    FLOOD,
    PEER,
    PORT,
    ROUTES,
    SCANT_MTU,
    SCANT_MTU_PEER,
    SMALL_MTU_PEER,
    VLAN_PEER,
    State,
    golden_world,
)
from tests.kernel.cases import FORMATS
from tests.kernel.dataplane_fixture import DEVICE
from tests.kernel.merging_device import MergingDevice, merging_device, with_partial_checksum
from tests.model.data_path import Route, run
from tests.model.formats import GUE_IPV4, Flavour
from tests.model.parser import parse
from tests.unit.forward.tunnel_formats import name_of

DATA: Final = random.Random(98).randbytes(65_000)
FIRST_SEQ: Final = 0xFFFFF800  # The sequence numbers wrap within a packet.
FIRST_ID: Final = 0xFFFE
MSS: Final = 1400
FORWARDED: Final = {"stray_forwarded": 1, "segmented": 1}


def packet(family: int, state: State, data: bytes, *, flags: str = "A", offset: int = 0,
           number: int = 0, tags: tuple[Any, ...] = ()) -> bytes:  # fmt: skip
    """Returns a client's frame. It is segment `number`, and its data starts at `offset`."""
    header = df(family, tos=2, **({"id": (FIRST_ID + number) % 2**16} if family == 4 else {}))
    tcp = TCP(sport=state.client_port, dport=PORT, seq=(FIRST_SEQ + offset) % 2**32, ack=7,
              flags=flags, options=[("Timestamp", (1, 2))])  # fmt: skip
    return bytes(ethernet(*tags) / header / tcp / Raw(data))


def segments(family: int, state: State, data: bytes, size: int, last: str = "A") -> list[bytes]:
    """Returns the segments of `data`. Only the last one has the flags `last`."""
    return [
        packet(family, state, data[at : at + size], offset=at, number=number,
               flags=last if at + size >= len(data) else "A")
        for number, at in enumerate(range(0, len(data), size))
    ]  # fmt: skip


def in_tunnel(
    frames: list[bytes], route: Route, mark: int = 0, flavour: Flavour = GUE_IPV4
) -> list[bytes]:
    """Encapsulates segments. Their outer IPv4 ids count up, and their UDP checksum is 0."""
    expected, l3 = [], 14 if route.vlan is None else 18
    for number, frame in enumerate(frames):
        outer = encapsulated(flavour, frame, route, mark)
        if flavour.version == 4:
            header = IP(outer[l3 : l3 + 20])
            header.id, header.chksum = number, None
            outer = patched(outer, l3, bytes(header))
        if flavour.name != "ipip":
            outer = patched(outer, l3 + (20 if flavour.version == 4 else 40) + 6, bytes(2))
        expected.append(outer)
    return expected


@pytest.fixture(scope="module")
def tap() -> Iterator[MergingDevice]:
    """The host has loops, which must not get the merged packets."""
    with merging_device(golden_world(), plane="xsk") as made:
        yield made


@pytest.mark.slow
@pytest.mark.linux61
@pytest.mark.parametrize("flavour", FORMATS, ids=name_of)
def test_merged_stray_is_segmented_in_each_tunnel_format(flavour: Flavour) -> None:
    """The host has no loops. The tags of the client's frame give way to that of the owner."""
    data = DATA[: 2 * MSS + 1]
    with merging_device(flavoured_world(flavour)) as tap:
        for family in (4, 6):
            for state, owner in ((State.OTHER, PEER), (State.OTHER_VLAN, VLAN_PEER)):
                parts = segments(family, state, data, MSS, "FPA")
                expected = in_tunnel(parts, ROUTES[owner], flavour=flavour)
                for tags in ((), *TAGS.values()):
                    merged = packet(family, state, data, flags="FPA", tags=tags)
                    assert tap.send_merged(merged, MSS) == expected, (family, state, tags)
                    assert tap.risen == FORWARDED


@pytest.mark.parametrize(("length", "size"), [(len(DATA), MSS), (1000, 536)], ids=str)
def test_merged_stray_is_segmented_whether_or_not_it_fits_the_tunnel(
    tap: MergingDevice, family: int, length: int, size: int
) -> None:
    sent = tap.send_merged(packet(family, State.OTHER, DATA[:length], flags="PA"), size)
    assert sent == in_tunnel(segments(family, State.OTHER, DATA[:length], size, "PA"), ROUTES[PEER])
    assert tap.risen == FORWARDED


def test_merged_stray_with_a_stale_checksum_is_segmented(tap: MergingDevice, family: int) -> None:
    parts = segments(family, State.OTHER, DATA[:5000], MSS)
    merged = Ether(packet(family, State.OTHER, DATA[:5000]))
    merged[TCP].chksum = Ether(parts[0])[TCP].chksum
    assert tap.send(bytes(merged), MSS) == in_tunnel(parts, ROUTES[PEER])


def test_full_sized_segments_are_cut_smaller_for_a_path_of_1500(
    tap: MergingDevice, family: int
) -> None:
    size = 1448 if family == 4 else 1428
    sent = tap.send_merged(packet(family, State.SMALL_PATH, DATA[: 3 * size]), size)
    parts = segments(family, State.SMALL_PATH, DATA[: 3 * size], size - OVERHEAD)
    assert sent == in_tunnel(parts, ROUTES[SMALL_MTU_PEER])


def cut_for_scant_path(
    family: int, data: bytes, flavour: Flavour = GUE_IPV4, tags: tuple[Any, ...] = ()
) -> tuple[bytes, list[bytes]]:
    """Returns a client's frame, and its pieces in the tunnel."""
    headers = df(family) / tcp(State.SCANT_PATH, "FPA", options=[("Timestamp", (1, 2))])
    headers.seq = FIRST_SEQ
    count = -(-len(data) // (SCANT_MTU - flavour.overhead - len(headers)))
    pieces = pieces_of(headers, data, count)
    sent = [encapsulated(flavour, piece, ROUTES[SCANT_MTU_PEER]) for piece in pieces]
    return bytes(ethernet(*tags) / headers / Raw(data)), sent


@pytest.mark.slow
@pytest.mark.linux61
@pytest.mark.parametrize("flavour", FORMATS, ids=name_of)
def test_merged_segments_above_the_path_mtu_are_cut_anew(flavour: Flavour) -> None:
    with merging_device(flavoured_world(flavour)) as tap:
        for family, length in product((4, 6), (MSS + 1, 5001, len(DATA))):
            for tags in ((), *TAGS.values()) if length < len(DATA) else [()]:
                frame, pieces = cut_for_scant_path(family, DATA[:length], flavour, tags)
                assert tap.send_merged(frame, MSS) == pieces, (family, length, tags)
                assert tap.risen == {"fragmented": 1}


def test_merged_segments_with_long_headers_are_cut(tap: MergingDevice) -> None:
    for header in (df(4, options=b"\x01" * 40), df(6) / destination_options(64)):
        headers = header / tcp(State.SCANT_PATH)
        pieces = pieces_of(headers, DATA[:5000], 5)
        sent = tap.send_merged(bytes(ethernet() / headers / Raw(DATA[:5000])), MSS)
        assert sent == [encapsulated(GUE_IPV4, piece, ROUTES[SCANT_MTU_PEER]) for piece in pieces]


def test_merged_segments_with_a_stale_checksum_are_cut(tap: MergingDevice, family: int) -> None:
    frame, pieces = cut_for_scant_path(family, DATA[:5000])
    assert tap.send(patched(frame, parse(frame).l4 + 16, b"\x12\x34"), MSS) == pieces


@pytest.mark.parametrize("length", [MSS, MSS + 1])
def test_pieces_of_a_segment_with_a_partial_checksum_get_whole_ones(
    tap: MergingDevice, family: int, length: int
) -> None:
    frame, pieces = cut_for_scant_path(family, DATA[:length])
    assert tap.send_unsummed(frame) == pieces
    assert tap.risen == {"fragmented": 1}


def test_pieces_of_a_segment_that_only_looks_merged_keep_its_bad_checksum(
    tap: MergingDevice, family: int
) -> None:
    frame, pieces = cut_for_scant_path(family, DATA[:MSS])
    bad, world = with_partial_checksum(frame), replace(golden_world(), sent=[])
    assert run(world, bad)[0] == "fragmented"
    assert tap.send(bad) == world.sent != pieces
    assert tap.risen == {"fragmented": 1}


def test_signed_segments_above_the_path_mtu_are_dropped(tap: MergingDevice) -> None:
    frame = bytes(ethernet() / df(4) / signed(State.SCANT_PATH) / Raw(DATA[:5000]))
    assert tap.send_merged(frame, MSS) == []
    assert tap.risen == {"too_big": 1}


def test_segment_that_only_looks_merged_keeps_its_bad_checksum(
    tap: MergingDevice, family: int
) -> None:
    good = packet(family, State.OTHER, DATA[:100])
    bad = with_partial_checksum(good)
    # The outer checksum is that of the good segment, so it is wrong too.
    outer = encapsulated(GUE_IPV4, good, ROUTES[PEER])[: 14 + OVERHEAD]
    assert tap.send(bad) == [outer + bad[14:]]
    assert tap.risen == {"stray_forwarded": 1}


def test_signed_segment_that_only_looks_merged_gets_an_icmp_error(
    tap: MergingDevice, family: int
) -> None:
    layers = ethernet() / df(family) / signed(State.SCANT_PATH) / Raw(DATA[:MSS])
    frame = with_partial_checksum(bytes(layers))
    mtu = SCANT_MTU - OVERHEAD if family == 4 else 1280
    assert tap.send(frame) == [too_big_error(family, frame, mtu)]
    assert tap.risen == {"too_big_answered": 1}


def test_long_packet_without_a_segment_size_is_counted_as_lost(tap: MergingDevice) -> None:
    assert tap.send(packet(4, State.OTHER, DATA[:5000])) == []
    assert tap.risen == {"merged_lost": 1}


def test_stack_does_not_reset_a_client_whose_packet_the_filter_missed(tap: MergingDevice) -> None:
    inside, plane = tap.host.namespace, tap.host.plane
    frame = with_partial_checksum(packet(4, State.OTHER, DATA[:100]))
    index = inside.run(netlink.link, DEVICE).index
    assert inside.run(tc.INGRESS.detach, plane.settings.pins, index)
    try:
        assert tap.send_merged(packet(4, State.OTHER, DATA[:5000]), MSS) == []
        assert [sent[14 + OVERHEAD :] for sent in tap.send(frame)] == [frame[14:]]
        assert tap.risen == {"merged_lost": 1, "stray_forwarded": 1}
    finally:
        assert "the tc filter" in inside.run(plane.attachments.reattach)


def test_merged_miss_is_flooded_and_uses_one_token_for_each_segment() -> None:
    """The rate limit allows a burst of four packets, and then one a second."""
    with merging_device(golden_world(), flood_new_rate_pps=1, flood_burst_s=3.0) as tap:
        sent = tap.send_merged(packet(4, State.ABSENT, DATA), MSS)
        assert tap.send(packet(4, State.DEAD, b"")) == []
        assert tap.risen == {"miss_over_budget_new": 1}
    assert sent == in_tunnel(segments(4, State.ABSENT, DATA, MSS), FLOOD, FLOOD_MARK)


def test_merged_miss_is_relayed_without_a_flood_group() -> None:
    world = replace(golden_world(), flood_group=None)
    with merging_device(world, plane="xsk") as tap:
        tap.host.unset_flood()
        tap.host.namespace.run(tap.host.plane.peers.set_flood_copies, [PEER])
        sent = tap.send_merged(packet(4, State.ABSENT, DATA[:1000]), 536)
        parts = segments(4, State.ABSENT, DATA[:1000], 536)
        assert sent == in_tunnel(parts, ROUTES[PEER], RELAY_MARK)
        assert tap.risen == {"miss_relayed": 1, "segmented": 1}
