# SPDX-License-Identifier: BSD-2-Clause
"""Tests the cutting of TCP segments that are too big for their path, in C and in the model."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from scapy.layers.inet import IP, TCP
from scapy.layers.inet6 import IPv6
from scapy.packet import Raw

from pyxdp_gossip._native import Forwarder
from pyxdp_gossip.forward.explanation import explain
from tests.examples import examples
from tests.golden.cutting import DATA, cut_rows
from tests.golden.formats import FLAVOURS, Flavour, flavoured_world
from tests.golden.packets import OVERHEAD, ethernet, ip, tcp
from tests.golden.too_big import too_big_rows
from tests.golden.world import PEER, ROUTES, State, golden_world
from tests.model.data_path import World, run
from tests.unit.forward.golden_receiver import receiving_forwarder
from tests.unit.forward.tunnel_formats import name_of

FIN, PSH, ACK, URG, ECE, CWR = 0x01, 0x08, 0x10, 0x20, 0x40, 0x80
PIECES_MAX = 64


@pytest.mark.parametrize("flavour", FLAVOURS, ids=name_of)
def test_model_cuts_every_golden_segment_into_its_pieces(flavour: Flavour) -> None:
    for row in cut_rows(flavour):
        world = replace(flavoured_world(flavour), sent=[])
        assert run(world, row.frame) == (row.ending, row.frame), row.description
        assert world.sent == list(row.outputs), row.description


@pytest.mark.parametrize("flavour", FLAVOURS, ids=name_of)
def test_forwarder_cuts_every_golden_segment_into_its_pieces(flavour: Flavour) -> None:
    forwarder, rows = receiving_forwarder(flavoured_world(flavour)), cut_rows(flavour)
    for row in rows:
        assert forwarder.forward([row.frame]) == [(row.ending, row.frame)], row.description
        assert forwarder.fragments(row.frame) == list(row.outputs), row.description
        assert explain(row.frame, forwarder).ending == row.ending, row.description
    counted = forwarder.counters()
    assert counted["fragments_sent"] == sum(len(row.outputs) for row in rows)
    assert counted["fragments_lost"] == 0


def test_model_with_a_loop_cuts_no_packet_that_gets_an_icmp_error() -> None:
    for row in too_big_rows():
        world = replace(golden_world(), sent=[])
        assert (run(world, row.frame), world.sent) == ((row.ending, row.output), [])


def with_path(fits: int) -> tuple[World, Forwarder]:
    """Returns the model and the forwarder for a path whose inner packets have up to `fits`."""
    routes = ROUTES | {PEER: replace(ROUTES[PEER], mtu=fits + OVERHEAD)}
    world = replace(golden_world(), routes=routes, sent=[])
    return world, receiving_forwarder(world)


@st.composite
def oversized(draw: st.DrawFn) -> tuple[Any, int]:
    """Draws a segment that can be cut, as scapy's layers, and the longest packet that fits."""
    if draw(st.booleans()):
        header = ip(6, fl=draw(st.integers(0, 0xFFFFF)))
    else:
        options = b"\x01" * 4 * draw(st.integers(0, 10))
        flags = draw(st.sampled_from(["DF", 0]))
        header = ip(4, id=draw(st.integers(0, 0xFFFF)), flags=flags, options=options)
    option = draw(st.none() | st.binary(max_size=38))
    segment = tcp(State.OTHER, options=[] if option is None else [(254, option)])
    segment.flags = ACK | draw(st.integers(0, 255)) & (FIN | PSH | URG | ECE | CWR)
    segment.seq = draw(st.integers(0, 2**32 - 1) | st.integers(2**32 - 3000, 2**32 - 1))
    segment.urgptr = draw(st.integers(1, 5000))
    room = draw(st.integers(2, 1500))
    length = draw(st.integers(room + 1, min(room // 2 * 2 * PIECES_MAX, 9000)))
    pattern = draw(st.just(DATA) | st.sampled_from([b"\0", b"\xff"]) | st.binary(min_size=1))
    payload = (pattern * -(-length // len(pattern)))[:length]
    return header / segment / Raw(payload), len(header / segment) + room


def is_intact(packet: bytes) -> bool:
    """Returns whether scapy computes the lengths and checksums that the packet has."""
    layers = IP(packet) if packet[0] >> 4 == 4 else IPv6(packet)
    del layers[TCP].chksum
    if IP in layers:
        del layers.len, layers.chksum
    else:
        del layers.plen
    return bytes(layers) == packet


@settings(max_examples=examples(300), deadline=None)
@given(oversized())
def test_pieces_fit_have_right_checksums_and_reassemble(drawn: tuple[Any, int]) -> None:
    packet, fits = drawn
    (world, forwarder), frame = with_path(fits), bytes(ethernet() / packet)
    found = forwarder.fragments(frame)
    assert (run(world, frame)[0], world.sent) == ("fragmented", found)
    inner = [sent[14 + OVERHEAD :] for sent in found]
    assert all(len(piece) <= fits and is_intact(piece) for piece in inner)
    whole, data, urgent = packet[TCP], b"", set()
    header_len = len(packet) - len(whole.payload)
    for piece in inner:
        segment = type(packet)(piece)[TCP]
        assert segment.seq == (whole.seq + len(data)) % 2**32
        if segment.flags.U:
            urgent.add(len(data) + segment.urgptr)
        data += piece[header_len:]
        cleared = URG if data == whole.load else URG | FIN | PSH
        assert int(segment.flags) & ~URG == int(whole.flags) & ~cleared
    assert data == whole.load
    assert urgent == ({whole.urgptr} if whole.flags.U else set())


@settings(max_examples=examples(200), deadline=None)
@given(oversized(), st.data())
def test_no_piece_of_a_damaged_segment_is_valid(drawn: tuple[Any, int], data: Any) -> None:
    packet, fits = drawn
    (world, forwarder), frame = with_path(fits), bytearray(bytes(ethernet() / packet))
    l4, payload_at = len(frame) - len(packet[TCP]), len(frame) - len(packet.load)
    # These bytes have no effect on the verdict: the numbers, window, checksums, IP id and TTL.
    in_headers = [*range(l4 + 4, l4 + 12), *range(l4 + 14, l4 + 20)]
    in_headers += [14 + at for at in (4, 5, 8, 10, 11) if IP in packet]
    at = data.draw(st.sampled_from(in_headers) | st.integers(payload_at, len(frame) - 1))
    frame[at] ^= data.draw(st.integers(1, 255))
    found = forwarder.fragments(bytes(frame))
    assert (run(world, bytes(frame))[0], world.sent) == ("fragmented", found)
    assert not any(is_intact(sent[14 + OVERHEAD :]) for sent in found)
