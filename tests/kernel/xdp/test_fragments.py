# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the XDP program sends later IP fragments to where it sent the first fragment."""

from __future__ import annotations

import random
import struct
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import pytest
from scapy.layers.l2 import Dot1Q
from scapy.packet import Raw

from pyxdp_gossip.linux.bpf.libbpf import lru_size, possible_cpus
from tests.golden.odd import first_header, later_header
from tests.golden.packets import encapsulated, ethernet, ip, tcp, udp
from tests.golden.tunnel import decapsulated, flooded, tunnelled
from tests.golden.world import PEER, ROUTES, State, golden_world
from tests.kernel.dataplane_fixture import HostUnderTest, Pair, host_under_test
from tests.kernel.live_connection import Connection, numbers
from tests.model.data_path import World, entropy_port, run
from tests.model.parser import parse

UDP, TCP = 17, 6
FRAGMENTS_NS = 2_000_000_000  # From csrc/bpf/lib/fragments.h
FRAGMENTS = 4096
DATA = Raw(b"first data")
ENTROPY = slice(34, 36)  # The outer UDP source port in an untagged tunnel frame.


@pytest.fixture(scope="module")
def data_path(pair: Pair) -> Iterator[HostUnderTest]:
    """Yields a data path that keeps its cache of first fragments between frames."""
    with host_under_test(pair[0], is_frozen=True) as under_test:
        under_test.set_flood()
        under_test.remembers_fragments = True
        yield under_test


@pytest.fixture
def host(data_path: HostUnderTest) -> HostUnderTest:
    """Returns the shared data path with an empty fragment cache."""
    data_path.forget_fragments()
    return data_path


@pytest.fixture
def world() -> World:
    """Returns the model's world, which also caches first fragments."""
    return replace(golden_world(), fragments={}, has_earlier_connections=False)


def transport(state: State, protocol: int, flags: str = "A") -> Any:
    return tcp(state, flags) if protocol == TCP else udp(state)


def first_of(family: int, state: State, protocol: int, number: int = 1, flags: str = "A") -> bytes:
    """Returns the Ethernet frame of a client's first fragment."""
    header = first_header(family, protocol, number=number)
    return bytes(ethernet() / header / transport(state, protocol, flags) / DATA)


def later_of(family: int, protocol: int, number: int = 1) -> bytes:
    """Returns a later fragment of the packet with this identification."""
    return bytes(ethernet() / later_header(family, protocol, number=number) / Raw(bytes(40)))


def checked_verdicts(host: HostUnderTest, world: World, *frames: bytes) -> list[str]:
    """Returns the verdicts of the frames, after comparing verdicts and bytes with the model."""
    found = []
    for frame, verdict in zip(frames, host.run_all(list(frames)), strict=True):
        ending, output = run(world, frame)
        assert verdict.ending == ending
        assert verdict.action == "drop" or verdict.frame == output
        found.append(ending)
    return found


def cache_entries(host: HostUnderTest) -> dict[bytes, bytes]:
    """Returns the entries of the program's fragment cache."""
    cache = host.plane.maps.by_name["fragments"]
    return {key: cache.lookup(key) or b"" for key in cache.each_key()}


def make_old(host: HostUnderTest, by_ns: int) -> None:
    """Ages all entries of the fragment cache by `by_ns`."""
    cache = host.plane.maps.by_name["fragments"]
    for key, value in cache_entries(host).items():
        (at_ns,) = struct.unpack_from("=Q", value)
        cache.update(key, struct.pack("=Q", at_ns - by_ns) + value[8:])


@pytest.mark.parametrize("protocol", [TCP, UDP], ids=["TCP", "UDP"])
@pytest.mark.parametrize(
    ("state", "ending"),
    [
        (State.OTHER, "stray_forwarded"),
        (State.OTHER_VLAN, "stray_forwarded"),
        (State.NO_TEMPLATE, "miss_flooded"),
    ],
)
def test_later_fragments_are_sent_where_the_first_one_was(
    host: HostUnderTest, world: World, family: int, state: State, ending: str, protocol: int
) -> None:
    first, later = first_of(family, state, protocol), later_of(family, protocol)
    assert checked_verdicts(host, world, first, later, later) == [
        ending,
        *["fragment_forwarded"] * 2,
    ]


def test_later_fragment_gets_the_outer_headers_of_its_session(
    host: HostUnderTest, family: int
) -> None:
    first, later = first_of(family, State.OTHER, UDP), later_of(family, UDP)
    sent = [verdict.frame for verdict in host.run_all([first, later])]
    whole = bytes(ethernet() / ip(family) / udp(State.OTHER))
    assert [frame[ENTROPY] for frame in sent] == [struct.pack("!H", entropy_port(parse(whole)))] * 2
    assert sent[0] == encapsulated(first, ROUTES[PEER])
    assert sent[1][58:] == later[14:]


@pytest.mark.parametrize(
    ("state", "protocol", "flags", "ending"),
    [
        (State.ABSENT, UDP, "", "passed_udp_new"),
        (State.OWN, UDP, "", "passed_own"),
        (State.ABSENT, TCP, "S", "passed_syn"),
    ],
)
def test_later_fragments_of_a_passed_packet_are_passed(
    host: HostUnderTest, world: World, family: int, state: State, protocol: int, flags: str,
    ending: str,
) -> None:  # fmt: skip
    first = first_of(family, state, protocol, flags=flags)
    later = later_of(family, protocol)
    assert checked_verdicts(host, world, first, later) == [ending, "passed_fragment"]


def test_fragments_to_a_vip_port_without_a_service_are_all_passed(
    host: HostUnderTest, world: World, family: int
) -> None:
    first = bytes(ethernet() / first_header(family, UDP, number=1) / udp(State.OTHER, dport=9))
    frames = first, later_of(family, UDP)
    assert checked_verdicts(host, world, *frames) == ["passed_no_service", "passed_fragment"]


def test_later_fragment_before_its_first_one_is_unknown(
    host: HostUnderTest, world: World, family: int
) -> None:
    first, later = first_of(family, State.OTHER, UDP), later_of(family, UDP)
    assert checked_verdicts(host, world, later, first, later) == [
        "fragment_unknown", "stray_forwarded", "fragment_forwarded",
    ]  # fmt: skip


def test_fragments_are_matched_by_their_identification(
    host: HostUnderTest, world: World, family: int
) -> None:
    frames = [first_of(family, State.OTHER, UDP, 1), first_of(family, State.ABSENT, UDP, 2)]
    frames += [later_of(family, UDP, number) for number in (1, 2, 3)]
    assert checked_verdicts(host, world, *frames) == [
        "stray_forwarded", "passed_udp_new", "fragment_forwarded", "passed_fragment",
        "fragment_unknown",
    ]  # fmt: skip


def test_ipv4_fragments_are_also_matched_by_their_protocol(
    host: HostUnderTest, world: World
) -> None:
    frames = first_of(4, State.OTHER, UDP), later_of(4, TCP), later_of(4, UDP)
    assert checked_verdicts(host, world, *frames)[1:] == ["fragment_unknown", "fragment_forwarded"]
    frames = first_of(6, State.OTHER, UDP), later_of(6, TCP)
    assert checked_verdicts(host, world, *frames)[1:] == ["fragment_forwarded"]


def test_first_fragment_expires_from_the_cache(host: HostUnderTest, family: int) -> None:
    later = later_of(family, UDP)
    host.run(first_of(family, State.OTHER, UDP))
    make_old(host, FRAGMENTS_NS // 4)
    assert host.run(later).ending == "fragment_forwarded"
    make_old(host, FRAGMENTS_NS)
    assert host.run(later).ending == "fragment_unknown"
    host.run(first_of(family, State.OTHER, UDP))
    assert host.run(later).ending == "fragment_forwarded"


@pytest.mark.full
def test_fragment_cache_is_bounded_and_keeps_the_newest_entries(host: HostUnderTest) -> None:
    frames = [first_of(4, State.OTHER, UDP, number) for number in range(1, 2 * FRAGMENTS)]
    host.run_unchecked(frames)
    assert 0 < len(cache_entries(host)) <= lru_size(FRAGMENTS, possible_cpus())
    assert host.run(later_of(4, UDP, 2 * FRAGMENTS - 1)).ending == "fragment_forwarded"
    assert host.run(later_of(4, UDP, 1)).ending == "fragment_unknown"


def test_fragment_cache_ignores_other_addresses_and_whole_packets(
    host: HostUnderTest, family: int
) -> None:
    other = first_header(family, UDP, other=True)
    assert host.run(bytes(ethernet() / other / udp(State.OTHER))).ending == "passed_no_service"
    assert host.run(bytes(ethernet() / ip(family) / udp(State.OTHER))).ending == "stray_forwarded"
    assert cache_entries(host) == {}


def test_dropped_first_fragment_is_not_cached(
    host: HostUnderTest, world: World, family: int
) -> None:
    first, later = first_of(family, State.OTHER, TCP, flags=""), later_of(family, TCP)
    assert checked_verdicts(host, world, first, later) == ["dropped_no_flags", "fragment_unknown"]
    big = bytes(ethernet() / first_header(family, UDP, number=2) / udp(State.OTHER)
                / Raw(bytes(1600)))  # fmt: skip
    later = later_of(family, UDP, 2)
    assert checked_verdicts(host, world, big, later) == ["too_big_answered", "fragment_unknown"]


def test_atomic_fragment_is_a_whole_packet(host: HostUnderTest) -> None:
    header = ip(6) / later_header(6, UDP).payload
    header.payload.offset = 0
    verdict = host.run(bytes(ethernet() / header / udp(State.OTHER)))
    assert verdict.ending == "stray_forwarded"
    assert cache_entries(host) == {}


def test_later_fragment_keeps_its_own_tags_and_tos(
    host: HostUnderTest, world: World, family: int
) -> None:
    first = first_of(family, State.OTHER, UDP)
    header = later_header(family, UDP, number=1)
    if family == 4:
        header.tos = 0xB9
    else:
        header.tc = 0xB9
    later = bytes(ethernet(Dot1Q(vlan=5)) / header / Raw(bytes(40)))
    assert checked_verdicts(host, world, first, later)[1:] == ["fragment_forwarded"]


def frame_of_any(source: random.Random) -> bytes:
    """Returns a random first or later fragment of one of a few packets, plain or tunnelled."""
    family, number = source.choice((4, 6)), source.randint(1, 2)
    protocol = source.choice((TCP, UDP))
    if source.random() < 0.5:
        state = source.choice((State.ABSENT, State.OTHER, State.OWN, State.NO_TEMPLATE))
        flags = source.choice(("A", "S"))
        packet = first_header(family, protocol, number=number) / transport(state, protocol, flags)
    else:
        packet = later_header(family, protocol, number=number)
    packet = packet / Raw(bytes(40))
    encapsulate = source.choice((None, None, tunnelled, flooded))
    return bytes(encapsulate(packet) if encapsulate else ethernet() / packet)


@pytest.mark.parametrize("seed", range(20))
def test_fragments_in_any_order_get_the_models_verdict(
    host: HostUnderTest, world: World, seed: int
) -> None:
    source = random.Random(seed)
    checked_verdicts(host, world, *(frame_of_any(source) for _ in range(30)))


# ---- rate limits ----


def test_flooded_later_fragment_counts_against_the_rate_limit(pair: Pair) -> None:
    """The limit for new flows is one flood per second, with a small burst."""
    changes = {"flood_rate_pps": 1_000_000, "flood_new_rate_pps": 1}
    with host_under_test(pair[0], is_frozen=True, **changes) as host:
        host.set_flood()
        host.remembers_fragments = True
        first, later = first_of(4, State.ABSENT, TCP), later_of(4, TCP)
        found = [verdict.ending for verdict in host.run_all([first, *[later] * 50])]
        assert found[0] == "miss_flooded"
        assert set(found[1:]) <= {"fragment_forwarded", "fragment_over_budget"}
        assert "fragment_over_budget" in found[-2:]  # One of them may get a new token.
        follows = [first_of(4, State.OTHER, TCP, 2), *[later_of(4, TCP, 2)] * 50]
        found = [verdict.ending for verdict in host.run_all(follows)]
        assert set(found[1:]) == {"fragment_forwarded"}, "to the owner: no flood, no budget"


# ---- through the tunnel ----


def inner(what: Any) -> Any:
    """Returns a fragment with a payload and without an Ethernet header."""
    return what / Raw(bytes(40))


def test_tunnelled_later_fragments_follow_the_first(
    host: HostUnderTest, world: World, family: int
) -> None:
    first = inner(first_header(family, UDP, number=1) / udp(State.OWN))
    later = inner(later_header(family, UDP, number=1))
    found = checked_verdicts(host, world, tunnelled(later), tunnelled(first), tunnelled(later),
                    flooded(later))  # fmt: skip
    assert found == ["fragment_refused", "delivered_udp", *["delivered_fragment"] * 2]
    assert host.run(tunnelled(later)).frame == decapsulated(later)


def test_later_fragments_of_an_undelivered_packet_are_dropped(
    host: HostUnderTest, world: World, family: int
) -> None:
    first = inner(first_header(family, TCP, number=1) / tcp(State.OWN))
    later = inner(later_header(family, TCP, number=1))
    found = checked_verdicts(host, world, flooded(first), flooded(later), tunnelled(first),
                    tunnelled(later))  # fmt: skip
    assert found == ["flood_unknown", "fragment_refused", "misdirected_flooded",
                     "fragment_refused"]  # fmt: skip


def test_later_fragment_of_a_forwarded_packet_is_not_delivered(
    host: HostUnderTest, world: World, family: int
) -> None:
    later = inner(later_header(family, UDP, number=1))
    frames = first_of(family, State.OTHER, UDP), tunnelled(later)
    assert checked_verdicts(host, world, *frames) == ["stray_forwarded", "fragment_refused"]


def segment_first(live: Connection) -> Any:
    """Returns the first fragment of a live connection's next segment, as an IP packet."""
    real = numbers(live.server)
    header = tcp(State.ABSENT, sport=live.client_port)
    header.seq, header.ack = real.rcv_nxt, real.write_seq
    return first_header(live.family, TCP, number=1) / header / Raw(bytes(40))


def test_flooded_fragments_are_delivered_if_they_have_a_local_socket(
    host: HostUnderTest, live: Connection
) -> None:
    first = segment_first(live)
    later = inner(later_header(live.family, TCP, number=1))
    verdicts = host.run_all([flooded(first), flooded(later)])
    assert [verdict.ending for verdict in verdicts] == ["delivered_flood", "delivered_fragment"]
    assert [verdict.frame for verdict in verdicts] == [decapsulated(first), decapsulated(later)]


def test_fragments_of_a_session_whose_socket_is_here_are_passed(
    host: HostUnderTest, live: Connection
) -> None:
    frames = [bytes(ethernet() / segment_first(live)), later_of(live.family, TCP)]
    assert [verdict.ending for verdict in host.run_all(frames)] == [
        "passed_known",
        "passed_fragment",
    ]
