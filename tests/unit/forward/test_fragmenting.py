# SPDX-License-Identifier: BSD-2-Clause
"""Tests the fragmentation of packets that are too big for their path, in C and in the model."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from scapy.layers.inet import IP, UDP, defragment
from scapy.layers.inet6 import IPv6, defragment6
from scapy.packet import Raw

from pyxdp_gossip.forward.explanation import explain
from tests.examples import examples
from tests.golden.fragmenting import PATHS, fragmented_rows
from tests.golden.packets import OVERHEAD, ethernet, ip, udp
from tests.golden.world import State, golden_world
from tests.model.data_path import run, run_untunnelled
from tests.model.parser import parse
from tests.unit.forward.golden_forwarding import golden_forwarder

FORWARDER = golden_forwarder()
OUTER = 14 + OVERHEAD  # the bytes before the inner packet, without a VLAN tag


def test_the_forwarder_sends_every_golden_packet_in_its_fragments() -> None:
    for row in fragmented_rows():
        assert FORWARDER.forward([row.frame]) == [("fragmented", row.frame)], row.description
        found = FORWARDER.fragments(row.frame)
        assert found == list(row.outputs), row.description
        explanation = explain(row.frame, FORWARDER)
        assert (explanation.ending, explanation.output, explanation.steps[-1].name) == (
            "fragmented", row.frame, "fragmented",
        )  # fmt: skip


def test_the_model_agrees_with_every_golden_packet() -> None:
    for row in fragmented_rows():
        world = golden_world()
        assert run(world, row.frame) == ("too_big_answered", row.icmp_error), row.description
        world = replace(world, sent=[])
        assert run(world, row.frame) == ("fragmented", row.frame), row.description
        assert world.sent == list(row.outputs), row.description


def test_packet_that_fits_is_not_fragmented() -> None:
    assert FORWARDER.fragments(bytes(ethernet() / ip(4) / udp(State.OTHER))) == []


@st.composite
def options(draw: st.DrawFn) -> bytes:
    """Draws well-formed IPv4 options, padded to a multiple of 4 bytes."""
    one = st.one_of(
        st.just(b"\x01"),
        st.builds(
            lambda kind, data: bytes([kind, 2 + len(data)]) + data,
            st.integers(2, 255), st.binary(max_size=9),
        ),
    )  # fmt: skip
    found = b"".join(draw(st.lists(one, max_size=6)))[:40]
    return found + bytes(-len(found) % 4)


@st.composite
def packets(draw: st.DrawFn) -> bytes:
    """Draws an unfragmented IPv4 UDP packet without DF."""
    header = draw(options())
    pattern = draw(st.binary(min_size=1, max_size=16))
    payload = (pattern * 4000)[: draw(st.integers(0, 4000))]
    port = draw(
        st.sampled_from([state for state in PATHS if state is not State.ABSENT])
    ).client_port
    packet = ip(4, id=draw(st.integers(0, 0xFFFF)), tos=draw(st.integers(0, 255)))
    built = bytearray(bytes(packet / UDP(sport=port, dport=443) / Raw(payload)))
    built[0] += len(header) // 4
    built[2:4] = (len(built) + len(header)).to_bytes(2)
    raw = bytes(built[:20]) + header + bytes(built[20:])
    return _summed(raw)


def _summed(raw: bytes) -> bytes:
    """Returns the packet with its IP header checksum recomputed by scapy."""
    whole = IP(raw)
    del whole.chksum
    return bytes(whole)[: 4 * (raw[0] & 15)] + raw[4 * (raw[0] & 15) :]


@settings(max_examples=examples(400))
@given(packets())
def test_ipv4_fragments_match_the_model_and_reassemble(packet: bytes) -> None:
    frame = bytes(ethernet())[:12] + b"\x08\x00" + packet
    world = replace(golden_world(), sent=[])
    assert FORWARDER.forward([frame])[0] == run_untunnelled(world, frame)
    found = FORWARDER.fragments(frame)
    assert found == world.sent
    _, mtu = PATHS[State(parse(frame).source_port - State.ABSENT.client_port)]
    assert bool(found) == (len(packet) > mtu - OVERHEAD)
    if not found:
        return
    inner = [_inner(frame) for frame in found]
    assert max(map(len, inner)) <= mtu - OVERHEAD
    assert all((len(packet) - 4 * (packet[0] & 15)) % 8 == 0 for packet in inner[:-1])
    assert len({_entropy(frame) for frame in found}) == 1
    ((whole, *_),) = defragment([IP(packet) for packet in inner])
    assert bytes(whole[UDP]) == bytes(IP(packet)[UDP])
    assert inner[0][20 : 4 * (inner[0][0] & 15)] == packet[20 : 4 * (packet[0] & 15)]


@settings(max_examples=examples(200))
@given(
    st.integers(0, 4000),
    st.sampled_from([state for state in PATHS if state is not State.ABSENT]),
    st.binary(min_size=1, max_size=16),
)
def test_ipv6_fragments_match_the_model_and_reassemble(
    size: int, state: State, pattern: bytes
) -> None:
    packet = bytes(ip(6) / udp(state) / Raw((pattern * 4000)[:size]))
    frame = bytes(ethernet())[:12] + b"\x86\xdd" + packet
    world = replace(golden_world(), sent=[])
    assert FORWARDER.forward([frame])[0] == run_untunnelled(world, frame)
    found = FORWARDER.fragments(frame)
    assert found == world.sent
    _, mtu = PATHS[state]
    assert bool(found) == (len(packet) > mtu - OVERHEAD)
    if found:
        inner = [IPv6(_inner(frame)) for frame in found]
        assert max(map(len, inner)) <= mtu - OVERHEAD
        assert bytes(defragment6(inner)) == packet


@pytest.mark.parametrize("family", [4, 6])
def test_fragments_of_datagrams_without_a_checksum_get_different_ids(family: int) -> None:
    header = ip(4, flags="DF", id=0) if family == 4 else ip(6)
    id_at = slice(4, 6) if family == 4 else slice(44, 48)
    ids = set()
    for number in range(100):
        payload = bytes(1600) + bytes([number])  # The datagrams differ only in their last fragment.
        frame = bytes(ethernet() / header / udp(State.SMALL_PATH, chksum=0) / Raw(payload))
        world = replace(golden_world(), sent=[])
        run_untunnelled(world, frame)
        found = FORWARDER.fragments(frame)
        assert found == world.sent
        first, last = (_inner(frame)[id_at] for frame in found)
        assert first == last
        ids.add(first)
    assert len(ids) == 100


def _inner(frame: bytes) -> bytes:
    return frame[OUTER + 4 * (frame[12:14] == b"\x81\x00") :]


def _entropy(frame: bytes) -> bytes:
    at = 34 + 4 * (frame[12:14] == b"\x81\x00")
    return frame[at : at + 2]
