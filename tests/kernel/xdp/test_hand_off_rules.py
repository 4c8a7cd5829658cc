# SPDX-License-Identifier: BSD-2-Clause
"""Tests the XDP program's part of the hand-off, frame by frame and with real listeners."""

import socket
from ipaddress import IPv4Address, ip_network
from itertools import count

import pytest

from pyxdp_gossip.agent.dataplane.runtime.arrivals import named_sources, pop_arrivals
from pyxdp_gossip.agent.formats.hand_off_rules import ListenerLookup, Refusal
from pyxdp_gossip.agent.hand_off.taker_failures import read_failures
from tests.golden.packets import ethernet, ip, tcp
from tests.golden.quic import HANDSHAKE, INITIAL, V1, long
from tests.golden.tunnel import HOP_MARK, tunnelled
from tests.golden.world import CLIENTS, PEER, PORT, VIPS, VLAN_PEER, State, mac
from tests.kernel import udp_host
from tests.kernel.dataplane_fixture import TCP_SLOTS, host_under_test, make_pair
from tests.waiting import WAIT_TIMEOUT_S

SLOT = TCP_SLOTS[4]
HANDED_OFF_MARK = 0x10


@pytest.fixture
def pair(netns, veth):
    """Yields a host with the hand-off switched on, and the namespace of its client."""
    inside, outside = make_pair(netns, veth)
    with host_under_test(inside, is_frozen=True) as host:
        host.plane.maps.hand_off.switch(True)
        yield host, outside


@pytest.fixture
def host(pair):
    return pair[0]


def packet(flags, port=50_000, client=CLIENTS[4]):
    header = ip(4)
    header.src = str(client)
    return header / tcp(State.ABSENT, flags, sport=port)


def from_router(host, flags, **where):
    return host.run(bytes(ethernet() / packet(flags, **where)))


def returned(host):
    return host.run(tunnelled(packet("S"), mark=HANDED_OFF_MARK | HOP_MARK))


def rule(host, takers, last_choice=(), refusal=Refusal.DRAINING, lookup=ListenerLookup.IGNORED):
    rules = host.plane.maps.hand_off
    rules.set_listener(SLOT, lookup, is_gone=False)
    rules.set_refusal(SLOT, refusal)
    rules.set_takers(SLOT, takers, last_choice)


@pytest.mark.parametrize(("takers", "tries"), [(1, 1), (2, 2), (9, 3)])
def test_returned_syn_tries_each_taker_once_and_at_most_three(host, takers, tries):
    rule(host, [PEER] * takers)
    endings = [from_router(host, "S").ending, *(returned(host).ending for _ in range(tries))]
    assert endings == ["handed_off"] * tries + ["delivered_syn"]


def test_last_choice_gets_only_connections_that_find_no_listener(host):
    rule(host, [], [VLAN_PEER])
    assert from_router(host, "S").ending == "passed_no_taker"
    rule(host, [PEER], [VLAN_PEER], lookup=ListenerLookup.EXPECTED)
    assert from_router(host, "S").frame[:6] == mac(PEER)
    assert returned(host).frame[:6] == mac(VLAN_PEER)


def test_host_without_an_agent_takes_nothing(host):
    rule(host, [], refusal=Refusal.NONE)
    handed = tunnelled(packet("S"), mark=HANDED_OFF_MARK)
    assert host.run(handed).ending == "delivered_syn"
    host.set_agent(False)
    assert host.run(handed).ending == "syn_returned"


def failed_and_opened(host):
    maps = host.plane.maps
    failures = read_failures(maps.by_name["taker_failures"], host.clock.now_ns)
    return sum(failure.clients for failure in failures), maps.outcomes.handed_off(SLOT)


def test_hand_off_counts_against_its_taker_until_the_handshake_completes(host):
    rule(host, [PEER])
    for port in (1, 2, 3):
        from_router(host, "S", port=port)
    assert failed_and_opened(host) == (3, 0)
    from_router(host, "R", port=1)  # A scanner has received the SYN-ACK.
    assert failed_and_opened(host) == (0, 0)
    from_router(host, "S", port=4)
    assert failed_and_opened(host) == (1, 0)
    for _ in range(2):
        assert from_router(host, "A", port=4).ending == "handed_off"
        assert failed_and_opened(host) == (0, 1)


@pytest.mark.parametrize("earlier", [State.OWN, State.OWN_LINGERING, State.OTHER_LINGERING])
def test_hand_off_succeeds_on_the_port_of_a_closed_connection(host, earlier):
    rule(host, [VLAN_PEER])
    for flags, expected in (("S", (1, 0)), ("A", (0, 1))):
        verdict = from_router(host, flags, port=earlier.client_port)
        assert (verdict.ending, verdict.frame[:6]) == ("handed_off", mac(VLAN_PEER))
        assert failed_and_opened(host) == expected


@pytest.mark.parametrize("answer", [INITIAL, HANDSHAKE])
def test_older_quic_connection_on_the_same_port_confirms_no_hand_off(netns, veth, answer):
    with udp_host.answering_host(make_pair(netns, veth)[0]) as host:
        maps, slot, port = host.plane.maps, udp_host.SLOT, State.OTHER.client_port
        maps.hand_off.switch(True)
        maps.hand_off.set_refusal(slot, Refusal.DRAINING)
        maps.hand_off.set_takers(slot, [VLAN_PEER], ())
        for kind, cid, verdict, opened in (
            (INITIAL, udp_host.CLIENT_ID, "stray_forwarded", 0),
            (answer, udp_host.SERVER_ID, "handed_off", 1),  # The taker has replied.
        ):
            assert host.arrives(long(V1, kind, cid), port) == "handed_off"
            assert host.arrives(udp_host.short(udp_host.SERVER_ID), port) == verdict
            assert maps.outcomes.handed_off(slot) == opened


def test_listener_that_accepts_nothing_keeps_its_clients(pair):
    host, outside = pair
    rule(host, [PEER], refusal=Refusal.NONE, lookup=ListenerLookup.EXPECTED)
    address = str(VIPS[4]), PORT
    with (
        host.namespace.run(socket.create_server, address),
        outside.run(socket.create_connection, address, WAIT_TIMEOUT_S),
    ):
        for pause_s in (0, 2.2):
            host.clock.advance(pause_s)
            assert from_router(host, "S").ending == "passed_syn"
    assert from_router(host, "S").ending == "handed_off"


PORTS = count(1)


def connections(host, numbers):
    """Opens a connection from each of these addresses, and returns the arrivals."""
    ends = [(next(PORTS), IPv4Address("192.0.2.1") + number) for number in numbers]
    host.run_unchecked([bytes(ethernet() / packet(flags, *end)) for end in ends for flags in "SA"])
    return pop_arrivals(host.plane.maps.arrivals)


def test_only_new_or_very_busy_addresses_make_a_taker_preferred(host):
    assert connections(host, [0, 1]) == ({SLOT: 2}, True, False)
    assert connections(host, [0, 0, 1]) == ({}, True, False)
    assert connections(host, [0] * 60)[0] == {SLOT: 16}
    from_router(host, "A", port=60_000, client="192.0.2.2")
    assert pop_arrivals(host.plane.maps.arrivals) == ({}, False, True)
    host.plane.maps.hand_off.set_exempt([ip_network("192.0.2.0/24")])
    assert connections(host, [7]) == ({}, False, False)


def test_a_drain_ignores_only_four_steady_addresses(host):
    def ignored():
        return named_sources(host.plane.maps.arrivals, host.clock.now_ns)["ignored"]

    for _ in range(5):
        assert connections(host, range(5))[1], "the fifth is a client"
        host.clock.advance(0.5)
    assert len(ignored()) == 4
    assert not connections(host, range(4))[1], "this round has no clients"
    host.clock.advance(1.5)
    assert connections(host, [0])[1], "the address has left its rhythm"
