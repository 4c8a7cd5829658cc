# SPDX-License-Identifier: BSD-2-Clause
"""What the agent itself sends to clients, read by scapy; and which clients each host asks."""

from __future__ import annotations

from dataclasses import replace
from ipaddress import ip_address

import pytest
from scapy.layers.inet import ICMP, IP, TCP, IPerror, UDPerror
from scapy.layers.inet6 import ICMPv6DestUnreach, IPerror6, IPv6

from pyxdp_gossip._native import DOUBT, LINGER, OVER, WAITS, OwnerStates, SessionTable, pack_key4
from pyxdp_gossip.agent.client_packets import URGENT_OF_AGENT, refusal, repetition, reset
from pyxdp_gossip.agent.tickler import ROUNDS_MS, Tickler, Tickles
from pyxdp_gossip.gossip.events import SessionsLost
from pyxdp_gossip.gossip.records import EventKind, EventRecord
from pyxdp_gossip.session import Service

NS_PER_S = 1_000_000_000
VIPS = {4: ip_address("198.51.100.1"), 6: ip_address("2001:db8::1")}
CLIENTS = {4: ip_address("203.0.113.9"), 6: ip_address("2001:db8:9::9")}


@pytest.mark.parametrize("family", [4, 6])
def test_a_reset_has_the_number_that_the_client_expects(family: int) -> None:
    service = Service(VIPS[family], 443, "tcp")
    packet = reset(service, CLIENTS[family], 0xC000, 0xFEDCBA98)
    layer = IP if family == 4 else IPv6
    found = layer(packet)
    assert (found.src, found.dst) == (str(VIPS[family]), str(CLIENTS[family]))
    assert (found[TCP].sport, found[TCP].dport) == (443, 0xC000)
    assert (found[TCP].seq, found[TCP].flags) == (0xFEDCBA98, "R")
    sent = found[TCP].chksum
    del found[TCP].chksum
    assert layer(bytes(found))[TCP].chksum == sent


@pytest.mark.parametrize("family", [4, 6])
def test_a_clients_segment_is_repeated_without_its_data(family: int) -> None:
    service = Service(VIPS[family], 443, "tcp")
    layer = IP if family == 4 else IPv6
    found = layer(repetition(service, CLIENTS[family], 0xC000, 17, 0xFEDCBA98))
    assert (found.src, found.dst) == (str(CLIENTS[family]), str(VIPS[family]))
    tcp = found[TCP]
    assert (tcp.sport, tcp.dport, tcp.seq, tcp.ack) == (0xC000, 443, 17, 0xFEDCBA98)
    assert (tcp.flags, tcp.urgptr) == ("A", URGENT_OF_AGENT)
    sent = tcp.chksum
    del found[TCP].chksum
    assert layer(bytes(found))[TCP].chksum == sent


@pytest.mark.parametrize("family", [4, 6])
def test_a_client_of_udp_is_told_that_nobody_listens(family: int) -> None:
    service = Service(VIPS[family], 443, "udp")
    layer, error, quote = (
        (IP, ICMP, IPerror) if family == 4 else (IPv6, ICMPv6DestUnreach, IPerror6)
    )
    found = layer(refusal(service, CLIENTS[family], 0xC000))
    assert (found.src, found.dst) == (str(VIPS[family]), str(CLIENTS[family]))
    assert (found[error].type, found[error].code) == ((3, 3) if family == 4 else (1, 4))
    assert (found[quote].src, found[quote].dst) == (found.dst, found.src)
    assert (found[UDPerror].sport, found[UDPerror].dport) == (0xC000, 443)
    name = "chksum" if family == 4 else "cksum"
    sent = found[error].fields.pop(name)
    assert getattr(layer(bytes(found))[error], name) == sent


SERVICES = {1: Service(VIPS[4], 80, "tcp")}
KEY_BYTES = 8


def table_of_lost_clients(clients: int) -> SessionTable:
    """Host 3 had them, and is gone."""
    owners = OwnerStates()
    table = SessionTable(4, 64, owners)
    for host in (2, 3):
        owners.activate(host)
    for port in range(clients):
        table.put(pack_key4(CLIENTS[4].packed, port, 1), 3)
    table.put(pack_key4(CLIENTS[4].packed, 60000, 1), 3, flags=LINGER)
    table.put(pack_key4(CLIENTS[4].packed, 60001, 1), 2)
    owners.lose(3)
    owners.set_fate(3, WAITS)
    return table


def died(fate: int) -> SessionsLost:
    return SessionsLost(3, fate, was_dead=True)


def rounds(tickler: Tickler, helpers: list[int], until_s: int) -> list[tuple[int, Tickles]]:
    """When clients are asked, in tenths of a second."""
    found = []
    for tenth in range(10 * until_s):
        tickles = tickler.next_round(helpers, SERVICES, tenth * NS_PER_S // 10)
        if tickles is not None:
            found.append((tenth, tickles))
    return found


def test_the_clients_of_a_lost_host_are_asked_by_one_host_each() -> None:
    table = table_of_lost_clients(50)
    shares = []
    for host, other in ((1, 2), (2, 1)):
        tickler = Tickler(host, {4: table})
        tickler.lost(died(WAITS), 0)
        ((_, tickles),) = rounds(tickler, [other], 1)
        assert len(tickles.keys[4]) == 50 * KEY_BYTES
        shares.append((tickles.share, tickles.shares))
    assert shares == [(0, 2), (1, 2)]


@pytest.mark.parametrize("fate", [OVER, DOUBT])
def test_they_are_asked_again_whatever_is_decided(fate: int) -> None:
    tickler = Tickler(1, {4: table_of_lost_clients(1)})
    tickler.lost(died(WAITS), 0)
    tickler.lost(died(fate), 0)
    assert tuple(tenth * 100 for tenth, _ in rounds(tickler, [], 60)) == ROUNDS_MS


def test_the_rounds_begin_again_when_a_doubt_is_over() -> None:
    tickler = Tickler(1, {4: table_of_lost_clients(1)})
    tickler.lost(died(WAITS), 0)
    tickler.lost(died(DOUBT), 0)
    rounds(tickler, [], 20)
    tickler.lost(died(OVER), 20 * NS_PER_S)
    assert tuple(tenth * 100 - 20_000 for tenth, _ in rounds(tickler, [], 60)) == ROUNDS_MS
    tickler.lost(died(DOUBT), 0)  # an agent is late for a moment
    tickler.lost(died(OVER), 0)
    assert rounds(tickler, [], 60) == []


def test_the_clients_of_a_host_that_is_back_are_asked_once_more() -> None:
    """Its kernel may wait for acknowledgements that were lost. It asks none of them itself."""
    table = table_of_lost_clients(8)
    tickler = Tickler(1, {4: table})
    tickler.lost(died(WAITS), 0)
    tickler.back(3, NS_PER_S)
    ((tenth, tickles),) = rounds(tickler, [3], 60)
    assert (tenth, tickles.shares, len(tickles.keys[4])) == (10, 1, 8 * KEY_BYTES)
    tickler.back(3, NS_PER_S)
    assert rounds(tickler, [3], 60) == []


def test_clients_are_asked_again_soon_after_another_agent_is_back() -> None:
    """Its host had forwarded their answers to the one that is gone."""
    tickler = Tickler(1, {4: table_of_lost_clients(1)})
    tickler.lost(died(WAITS), 0)
    assert len(rounds(tickler, [], 4)) == 2
    tickler.agent_runs(4 * NS_PER_S)
    assert rounds(tickler, [], 9)[0][0] == 50


def arrival(kind: EventKind, port: int) -> bytes:
    """struct xg_event of one of host 3's clients."""
    return EventRecord(kind, 4, 1, port, 3, 0, 0, CLIENTS[4].packed.ljust(16, b"\0"), 0).pack()


def tickler_after_an_arrival() -> Tickler:
    """One of host 3's two clients has answered the first round."""
    tickler = Tickler(1, {4: table_of_lost_clients(2)})
    tickler.lost(died(WAITS), 0)
    rounds(tickler, [], 1)
    tickler.arrived(arrival(EventKind.WAITS_THERE, 1))
    return tickler


def left_out(tickler: Tickler) -> list[int]:
    """The ports of the clients that the next round does not tickle."""
    tickles = tickler.next_round([], SERVICES, 60 * NS_PER_S)
    assert tickles is not None
    return [port for port in (0, 1) if pack_key4(CLIENTS[4].packed, port, 1) in tickles.arrived]


def test_a_client_that_arrived_at_a_living_host_is_left_out() -> None:
    tickler = tickler_after_an_arrival()
    tickler.lost(died(OVER), 0)
    assert [left_out(tickler), left_out(tickler)] == [[1], [1]]


@pytest.mark.parametrize(
    "event",
    [died(DOUBT), SessionsLost(2, WAITS, was_dead=True), SessionsLost(2, WAITS, was_dead=False)],
    ids=["an agent is down", "another host died", "another host left"],
)
def test_it_is_tickled_again_if_that_host_may_have_failed(event: SessionsLost) -> None:
    tickler = tickler_after_an_arrival()
    tickler.lost(event, 0)
    assert left_out(tickler) == []


def test_it_is_tickled_again_when_its_own_host_is_back() -> None:
    tickler = tickler_after_an_arrival()
    tickler.back(3, 0)
    assert left_out(tickler) == []


def test_clients_of_a_service_that_only_observes_are_left_alone() -> None:
    tickler = Tickler(1, {4: table_of_lost_clients(1)})
    tickler.lost(died(WAITS), 0)
    observed = {1: replace(SERVICES[1], forward="observe")}
    tickles = tickler.next_round([], observed, NS_PER_S)
    assert tickles is not None
    assert not any(tickles.services)
