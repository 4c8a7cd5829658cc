# SPDX-License-Identifier: BSD-2-Clause
"""Tests the XDP program as the host that sends a packet on a detour, and as the third host."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import pytest
from scapy.layers.inet import TCP
from scapy.packet import Raw

from pyxdp_gossip._native import RESET_ON_RETRANSMIT
from tests.golden.odd import first_header, from_vip, inner_error, later_header
from tests.golden.packets import ethernet, ip, tcp, udp
from tests.golden.tunnel import (
    CONFIRM_MARK,
    DETOUR_MARK,
    FLOOD_MARK,
    HOP_MARK,
    NO_AGENT_MARK,
    RETRANSMIT_MARK,
    tunnelled,
)
from tests.golden.world import (
    FLOOD,
    PEER,
    PORT,
    QUIC_SESSIONS_PORT,
    ROUTES,
    SMALL_MTU_PEER,
    State,
)
from tests.kernel.dataplane_fixture import HostUnderTest, Pair, Verdict, host_under_test
from tests.kernel.live_connection import Connection

DETOUR = DETOUR_MARK | NO_AGENT_MARK
THIRD = ROUTES[PEER].destination_mac  # It is also the sender of all tunnel packets.
OWNER = ROUTES[SMALL_MTU_PEER].destination_mac  # It owns the sessions in `State.SMALL_PATH`.
ALL = FLOOD.destination_mac
MARK, INNER = 47, 58  # The offsets of the mark and the inner packet in a tunnel frame.
RETRANSMIT_AFTER_S = 0.11
DATA = Raw(b"\x40" + bytes(39))  # This is also a QUIC packet that continues a connection.


@pytest.fixture(scope="module")
def data_path(pair: Pair) -> Iterator[HostUnderTest]:
    with host_under_test(pair[0], is_frozen=True) as made:
        made.set_flood()
        made.remembers_fragments = made.remembers_segments = made.remembers_misses = True
        yield made


@pytest.fixture
def host(data_path: HostUnderTest) -> HostUnderTest:
    """Returns the shared data path with a detour, the initial settings and empty caches."""
    data_path.plane.program_config.set_detour(PEER)
    data_path.set_agent(True)
    data_path.clock.advance(60)
    data_path.forget_segments()
    data_path.forget_misses()
    data_path.forget_fragments()
    data_path.packet_events()
    return data_path


def segment(family: int, state: State) -> Any:
    return ip(family) / tcp(state, "PA") / DATA


def datagram(family: int, state: State) -> Any:
    transport = udp(state)
    transport.dport = QUIC_SESSIONS_PORT
    return ip(family) / transport / DATA


def error(family: int, state: State) -> Any:
    quote = from_vip(family) / TCP(sport=PORT, dport=state.client_port)
    return inner_error(family, bytes(quote), "unreachable")


def fragments(family: int, state: State) -> list[Any]:
    first = first_header(family, 6, number=1) / tcp(state, "PA") / Raw(bytes(44))
    return [first, later_header(family, 6, number=1) / DATA]


def sent(verdict: Verdict) -> tuple[bytes, int] | str:
    """Returns a tunnel frame's destination and mark, or the verdict if nothing is sent."""
    return (verdict.frame[:6], verdict.frame[MARK]) if verdict.action == "tx" else verdict.ending


def run(host: HostUnderTest, packet: Any, mark: int | None = None) -> tuple[bytes, int] | str:
    """Runs a packet from the router, or with a `mark` from the tunnel. Returns as `sent` does."""
    verdict = host.run(bytes(ethernet() / packet) if mark is None else tunnelled(packet, mark=mark))
    assert verdict.action != "tx" or verdict.frame[INNER:] == bytes(packet)
    return sent(verdict)


def events(host: HostUnderTest) -> list[str]:
    return [event.kind for event in host.packet_events()]


def exhaust_rate_limits(host: HostUnderTest) -> None:
    """Allows one flood in ten seconds, and uses that of each limit."""
    maps = host.plane.maps
    maps.publish(maps.config._replace(rate_interval_ns=(10**10,) * 4, rate_burst_ns=0))
    for limit in range(4):
        full_at = host.clock.now_ns + 10**10
        maps.by_name["rate_limits"].update(
            limit.to_bytes(4, "little"), full_at.to_bytes(8, "little")
        )


# ---- the sending host ----


@pytest.mark.parametrize("state", [State.NO_TEMPLATE, State.ABSENT, State.DEAD])
def test_stray_without_template_and_miss_take_the_detour(
    host: HostUnderTest, family: int, state: State
) -> None:
    for packet in (segment(family, state), error(family, state), *fragments(family, state)):
        assert run(host, packet) == (THIRD, DETOUR)
    assert "MISS" not in events(host)


def test_owner_that_the_detour_misses_keeps_its_reset_policy(host: HostUnderTest) -> None:
    owners, packet = host.plane.owners, segment(4, State.SMALL_PATH)
    index = owners.state(SMALL_MTU_PEER)[2]
    owners.set_template(SMALL_MTU_PEER, None)
    owners.set_fate(SMALL_MTU_PEER, RESET_ON_RETRANSMIT, is_cut_off=True)
    try:
        assert run(host, packet) == (THIRD, DETOUR_MARK)
        host.clock.advance(2)
        host.set_agent(True)
        assert run(host, packet) == "passed_lost"
    finally:
        owners.set_fate(SMALL_MTU_PEER, 0)
        owners.set_template(SMALL_MTU_PEER, index)


def test_stray_of_a_reachable_owner_takes_no_detour(host: HostUnderTest, family: int) -> None:
    for make in (segment, datagram, error):
        assert run(host, make(family, State.SMALL_PATH)) == (OWNER, 0)


def test_unowned_session_takes_no_detour(host: HostUnderTest, family: int) -> None:
    assert run(host, segment(family, State.UNOWNED_MARK)) == "passed_unowned"


def test_datagram_takes_the_detour_unless_a_flood_may_still_find_its_owner(
    host: HostUnderTest, family: int
) -> None:
    assert run(host, datagram(family, State.NO_TEMPLATE)) == (THIRD, DETOUR | HOP_MARK)
    assert run(host, datagram(family, State.ABSENT)) == (ALL, FLOOD_MARK | CONFIRM_MARK)
    host.clock.advance(0.5)
    assert run(host, datagram(family, State.ABSENT)) == (THIRD, DETOUR | HOP_MARK)


@pytest.mark.parametrize("state", [State.NO_TEMPLATE, State.ABSENT])
def test_second_retransmission_is_marked_and_not_reported(
    host: HostUnderTest, state: State
) -> None:
    for mark in (0, 0, RETRANSMIT_MARK):
        assert run(host, segment(4, state)) == (THIRD, DETOUR | mark)
        host.clock.advance(RETRANSMIT_AFTER_S)
    assert events(host) == []


def test_rate_limits_apply_to_a_miss_but_not_to_a_stray(host: HostUnderTest, family: int) -> None:
    exhaust_rate_limits(host)
    assert "miss_over_budget" in run(host, segment(family, State.ABSENT))
    assert run(host, error(family, State.ABSENT)) == "icmp_dropped"
    state = State.NO_TEMPLATE
    for packet in (segment(family, state), error(family, state), *fragments(family, state)):
        assert run(host, packet) == (THIRD, DETOUR)


@pytest.mark.parametrize("state", [State.NO_TEMPLATE, State.ABSENT])
def test_host_without_agent_floods_instead(host: HostUnderTest, state: State) -> None:
    host.set_agent(False)
    assert run(host, segment(4, state)) == (ALL, FLOOD_MARK | NO_AGENT_MARK)
    assert run(host, error(4, state)) == (ALL, FLOOD_MARK)


def test_observed_service_takes_no_detour(working: HostUnderTest) -> None:
    services = working.plane.settings.services
    observed = {replace(service, forward="observe"): slot for service, slot in services.items()}
    working.namespace.run(working.plane.change_services, observed)
    working.plane.program_config.set_detour(PEER)
    for make, state in itertools.product((segment, datagram, error), State):
        assert working.run(bytes(ethernet() / make(4, state))).action == "pass"


# ---- the third host ----


def test_third_host_passes_packets_on_to_the_owner_in_its_table(
    host: HostUnderTest, family: int
) -> None:
    exhaust_rate_limits(host)
    state = State.SMALL_PATH
    for packet in (segment(family, state), error(family, state), *fragments(family, state)):
        assert run(host, packet, DETOUR) == (OWNER, HOP_MARK)
    assert run(host, datagram(family, state), DETOUR | HOP_MARK) == (OWNER, 0)
    assert events(host) == []
    assert run(host, segment(family, state), DETOUR | RETRANSMIT_MARK) == (OWNER, HOP_MARK)
    assert events(host) == ["RETRANSMIT_REMOTE"]


def test_third_host_delivers_its_own_session(host: HostUnderTest, live: Connection) -> None:
    frame = live.segment("A")
    verdict = host.run(tunnelled(frame[14:], mark=DETOUR))
    assert (verdict.ending, verdict.frame[14:]) == ("delivered_flood", frame[14:])


def test_third_host_floods_and_reports_a_session_that_it_cannot_pass_on(
    working: HostUnderTest,
) -> None:
    """A session is reported only once, so this test needs a data path that has seen none."""
    host = working
    host.remembers_fragments = True
    host.plane.program_config.set_detour(PEER)
    for family, state in itertools.product((4, 6), (State.ABSENT, State.NO_TEMPLATE)):
        for packet in (segment(family, state), *fragments(family, state)):
            assert run(host, packet, DETOUR) == (ALL, FLOOD_MARK | HOP_MARK)
        assert events(host) == ["RETRANSMIT_REMOTE"]


def test_third_host_returns_an_unknown_datagram_for_delivery(
    host: HostUnderTest, family: int
) -> None:
    packet = datagram(family, State.ABSENT)
    assert run(host, packet, DETOUR | HOP_MARK) == (THIRD, HOP_MARK)
    assert run(host, packet, HOP_MARK) == "delivered_udp"


@pytest.mark.parametrize("has_group", [True, False], ids=["multicast", "unicast"])
def test_no_packet_circles(host: HostUnderTest, family: int, has_group: bool) -> None:
    """Each output returns to this host, whose table and detour name the output's sender."""
    if not has_group:
        host.unset_flood()
    states = State.ABSENT, State.OWN, State.OTHER, State.NO_TEMPLATE, State.DEAD
    for state, first_mark in itertools.product(states, (None, DETOUR, DETOUR | HOP_MARK)):
        whole = [make(family, state) for make in (segment, datagram, error)]
        for packet in (*whole, *fragments(family, state)):
            marks = [first_mark]
            while isinstance(output := run(host, packet, marks[-1]), tuple):
                marks.append(output[1])
                assert len(marks) <= 3, f"{packet!r} circles with {marks}"
            assert sum(mark & DETOUR == DETOUR for mark in filter(None, marks)) <= 1
    host.set_flood()
