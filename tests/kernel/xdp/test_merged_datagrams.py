# SPDX-License-Identifier: BSD-2-Clause
"""Tests merged UDP packets in generic mode.

The host must send what the model sends for the single datagrams. Before Linux 6.2 a tap accepts no
such packets, so `tests/vm/guest61` sends them through a veth.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import replace
from itertools import product
from typing import Any, Final

import pytest
from scapy.layers.inet import UDP
from scapy.layers.l2 import Ether
from scapy.packet import Raw

from tests.golden.formats_world import flavoured_world
from tests.golden.packets import OVERHEAD, TAGS, ethernet, udp
from tests.golden.too_big import df
from tests.golden.world import FLOOD, PORT, QUIC_SESSIONS_PORT, State, golden_world
from tests.kernel.cases import FORMATS
from tests.kernel.merging_device import MergingDevice, merging_device, with_partial_checksum
from tests.model.data_path import World, run
from tests.unit.forward.tunnel_formats import name_of

pytestmark = [pytest.mark.slow, pytest.mark.linux61, pytest.mark.needs(linux="6.2")]

DATA: Final = random.Random(122).randbytes(65_000)
FULL_SIZE: Final = 1452  # The payload of quinn's largest datagram.
SHORT_HEADER: Final = b"\x40"  # The first byte of a packet of an open QUIC connection.
TUNNEL_HEADER: Final = 14 + 20 + 8
INNER: Final = 14 + OVERHEAD


def frame(family: int, state: State, data: bytes, number: int = 0, tags: Any = ()) -> bytes:
    """Returns a client's frame. Only the QUIC service floods a session that is not in the table."""
    port = QUIC_SESSIONS_PORT if state is State.ABSENT else PORT
    header = df(family, tos=2, **({"id": (0xFFFE + number) % 2**16} if family == 4 else {}))
    return bytes(ethernet(*tags) / header / udp(state, dport=port) / Raw(data))


def modelled(world: World, family: int, state: State, data: bytes, size: int) -> list[bytes]:
    """Returns the frames that a host sends if the datagrams arrive one by one."""
    sent = []
    for number, at in enumerate(range(0, len(data), size)):
        fresh = replace(world, sent=[])
        verdict, output = run(fresh, frame(family, state, data[at : at + size], number))
        sent += fresh.sent if verdict == "fragmented" else [output]
    return sent


@pytest.fixture(scope="module")
def tap() -> Iterator[MergingDevice]:
    """The host has loops, which must not get the merged packets."""
    with merging_device(golden_world(), plane="xsk") as made:
        yield made


@pytest.mark.parametrize(("length", "size"), [(80, 40), (2401, 1200), (len(DATA), 1200)], ids=str)
def test_merged_datagrams_that_fit_are_segmented(
    tap: MergingDevice, family: int, length: int, size: int
) -> None:
    sent = tap.send_merged(frame(family, State.OTHER, DATA[:length]), size)
    expected = modelled(golden_world(), family, State.OTHER, DATA[:length], size)
    assert [frame[INNER:] for frame in sent] == [frame[INNER:] for frame in expected]
    assert tap.risen == {"stray_forwarded": 1, "segmented": 1}


@pytest.mark.parametrize("last", [1, 2, 3, 4, 511, 1200, FULL_SIZE])
@pytest.mark.parametrize("count", [1, 43])
def test_merged_datagrams_are_fragmented_for_a_path_of_1500(
    tap: MergingDevice, family: int, count: int, last: int
) -> None:
    data = DATA[: count * FULL_SIZE + last]
    sent = tap.send_merged(frame(family, State.SMALL_PATH, data), FULL_SIZE)
    assert sent == modelled(golden_world(), family, State.SMALL_PATH, data, FULL_SIZE)
    assert tap.risen == {"fragmented": 1, "segmented": 1}


@pytest.mark.parametrize("flavour", FORMATS, ids=name_of)
def test_merged_jumbo_datagrams_are_fragmented_in_each_tunnel_format(flavour) -> None:
    """The host has no loops. The tags of the client's frame give way to that of the owner."""
    world, data = flavoured_world(flavour), DATA[:17_901]
    cases = product((4, 6), (State.OTHER, State.OTHER_VLAN), ((), *TAGS.values()))
    with merging_device(world) as tap:
        for family, state, tags in cases:
            sent = tap.send_merged(frame(family, state, data, tags=tags), 8900)
            assert sent == modelled(world, family, state, data, 8900), (family, state, tags)


@pytest.mark.parametrize("size", [1200, 1560], ids=["segmented", "fragmented"])
def test_merged_miss_is_flooded(family: int, size: int) -> None:
    world, data = golden_world(), 5 * (SHORT_HEADER + DATA)[:size]
    with merging_device(world) as tap:
        tap.host.set_agent(True)
        sent = tap.send_merged(frame(family, State.ABSENT, data), size)
    expected = modelled(world, family, State.ABSENT, data, size)
    assert {frame[:6] for frame in sent} == {FLOOD.destination_mac}
    assert [frame[TUNNEL_HEADER:] for frame in sent] == [
        frame[TUNNEL_HEADER:] for frame in expected
    ]


def test_merged_datagrams_with_the_first_ones_checksum_get_their_own(
    tap: MergingDevice, family: int
) -> None:
    merged = Ether(frame(family, State.OTHER, DATA[:5000]))
    merged[UDP].chksum = Ether(frame(family, State.OTHER, DATA[:1200]))[UDP].chksum
    sent = tap.send_listed(bytes(merged), 1200)
    assert sent == modelled(golden_world(), family, State.OTHER, DATA[:5000], 1200)
    assert tap.risen == {"stray_forwarded": 1, "segmented": 1}


def test_datagram_that_only_looks_merged_is_fragmented(tap: MergingDevice, family: int) -> None:
    long, full_size = DATA[:5000], DATA[:FULL_SIZE]
    expected = modelled(golden_world(), family, State.SMALL_PATH, full_size, FULL_SIZE)
    assert tap.send(with_partial_checksum(frame(family, State.SMALL_PATH, full_size))) == expected
    assert tap.risen == {"fragmented": 1}
    damaged = frame(family, State.OTHER, long)[:-1] + bytes([long[-1] ^ 1])
    sent = tap.send(damaged)
    expected = modelled(golden_world(), family, State.OTHER, long, len(long))
    assert [frame[INNER:] for frame in sent[:-1]] == [frame[INNER:] for frame in expected[:-1]]
    assert sent[-1][INNER:] == expected[-1][INNER:-1] + damaged[-1:]
