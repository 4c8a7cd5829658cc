# SPDX-License-Identifier: BSD-2-Clause
"""Defines the scenes of HTTP/3. Each host runs nginx, with its own key for stateless resets."""

from __future__ import annotations

import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from typing import Final

from pyxdp_gossip.popbox import names
from tests.box.control import request
from tests.box.http3 import servers
from tests.box.http3.pop import start_servers
from tests.box.quic_client import QuicClient, QuicGroup
from tests.box.situations.events.udp.pop import (
    HOPELESS_S,
    PATIENCE_S,
    POLL_S,
    REPLY_GAP_S,
    VIP,
    Count,
    Counts,
    Pop,
)
from tests.waiting import wait_for

OTHER_PORT: Final = 8443
CONNECTIONS: Final = 45
FLAP_S: Final = 5.0
LINK_DOWN_S: Final = 8.0  # The other hosts declare a host lost well within this time.
# A distant client retransmits after this time. The first round of floods, 0.4 s, is over by then.
RETRANSMIT_S: Final = 0.5
REBINDS_AT_ONCE: Final = 20  # This many floods stay within the rate limit.
REBIND_PAUSE_S: Final = 0.15
FLOOD_GROUP: Final = "239.192.7.2"
FLOOD_OUTAGE_S: Final = 3.0
HAND_OFF_S: Final = 10
"""How long datagrams follow a hand-off (FOLLOW_QUIC_MS)."""


def group_of(pop: Pop, port: int) -> QuicGroup:
    return QuicGroup(lambda: pop.connect(port), PATIENCE_S)


def start_nginx(pop: Pop) -> None:
    """Serves HTTP/3 on port 443 and on OTHER_PORT."""
    for host in pop.box.host_ids:
        listen = f"listen {VIP}:{OTHER_PORT} quic reuseport;\n"
        (pop.box.host_folder(host) / "more.conf").write_text(listen)
    for server in start_servers(pop.box, servers.nginx).values():
        pop.stack.callback(server.stop, signal.SIGTERM)


def open_on_each_host(pop: Pop, clients: QuicGroup) -> None:
    """Lets the server of each host answer a handshake, so that the port is recognised as QUIC."""
    for host in pop.box.host_ids:
        pop.box.set_next_hops([host])
        clients.open(1)
    pop.box.set_next_hops(pop.box.host_ids)


def wait_sessions(pop: Pop, clients: QuicGroup, connections: list[QuicClient]) -> None:
    """Sends requests until all agents have the sessions of the connections."""
    deadline = time.monotonic() + PATIENCE_S
    while not pop.knows_owners({connection.socket: connection.host for connection in connections}):
        assert time.monotonic() < deadline, "the sessions are not in all tables"
        assert not clients.unanswered(connections)
        clients.run(REPLY_GAP_S / 2)


@contextmanager
def link_down(pop: Pop, host: int) -> Iterator[None]:
    pop.on_router(f"ip link set {names.host_port(host)} down")
    yield
    pop.on_router(f"ip link set {names.host_port(host)} up")


def route_flaps(
    pop: Pop, port: int, *, loses_link: bool = False, agents_start_late: bool = False
) -> Counts:
    """The router withdraws host 3 for some seconds, and other hosts reset the strays they get.

    Args:
        loses_link: The host is unreachable meanwhile, and its sessions were known before.
            Otherwise each connection has completed only one request.
        agents_start_late: The connections are older than the agents, which have not seen them.
    """
    start_nginx(pop)
    if not agents_start_late:
        pop.start_agents(port)
    clients = group_of(pop, port)
    connections = [connection for connection in clients.open(CONNECTIONS) if connection.host == 3]
    if agents_start_late:
        clients.run(REPLY_GAP_S)  # The last acknowledgements pass before the agents start.
        pop.start_agents(port)
    open_on_each_host(pop, clients)
    if loses_link:
        wait_sessions(pop, clients, connections)
    with link_down(pop, 3) if loses_link else nullcontext():
        pop.box.set_next_hops([1, 2])
        for connection in connections:
            connection.send_request()
        clients.run(LINK_DOWN_S if loses_link else FLAP_S)
    pop.box.set_next_hops(pop.box.host_ids)
    return {"connections break": Count(len(clients.unanswered(connections)), len(connections))}


@contextmanager
def switch_drops(pop: Pop, match: str) -> Iterator[None]:
    """Drops the frames from one host to another that match an nftables expression."""
    chain = f"chain forward {{ type filter hook forward priority 0; {match} counter drop; }}"
    pop.on_router(f"nft -f - <<END\ntable bridge loss {{\n{chain}\n}}\nEND\n")
    yield
    rules = pop.box.run_in(pop.box.router_namespace(), ["nft", "list", "table", "bridge", "loss"])
    assert not pop.has_agents or "packets 0 " not in rules, "no frame was dropped"
    pop.on_router("nft delete table bridge loss")


def change_ports(clients: QuicGroup, connections: list[QuicClient]) -> None:
    """Sends one request from a new port on each connection, which is then slow to retransmit."""
    for first in range(0, len(connections), REBINDS_AT_ONCE):
        for connection in connections[first : first + REBINDS_AT_ONCE]:
            connection.rebind()
            connection.send_request()
            connection.silent_until = time.monotonic() + RETRANSMIT_S
        clients.run(REBIND_PAUSE_S)


def count_stalls(pop: Pop, clients: QuicGroup, connections: list[QuicClient]) -> Counts:
    """Counts the stalled connections, and then those that even their own host does not serve."""
    stalled = clients.unanswered(connections, PATIENCE_S if pop.has_agents else HOPELESS_S)
    broken = []
    for host in pop.box.host_ids:
        pop.box.set_next_hops([host])
        broken += clients.unanswered(
            connection for connection in stalled if connection.host == host
        )
    return {
        "connections stall": Count(len(stalled), len(connections)),
        "they stall even when routed to their own host": Count(len(broken), len(connections)),
    }


def open_known(pop: Pop, count: int) -> tuple[QuicGroup, list[QuicClient]]:
    """Starts servers and agents on port 443, and opens connections that all agents know."""
    start_nginx(pop)
    pop.start_agents(servers.PORT)
    clients = group_of(pop, servers.PORT)
    open_on_each_host(pop, clients)
    connections = clients.open(count)
    wait_sessions(pop, clients, connections)
    return clients, connections


def frames_are_lost(pop: Pop, percent: int, count: int) -> Counts:
    """A NAT changes the clients' ports while the switch loses some frames between the hosts."""
    clients, connections = open_known(pop, count)
    with switch_drops(pop, f"numgen random mod 100 < {percent}"):
        change_ports(clients, connections)
        return count_stalls(pop, clients, connections)


def floods_are_lost(pop: Pop) -> Counts:
    """A NAT changes the clients' ports while the switch loses all floods for some seconds."""
    clients, connections = open_known(pop, CONNECTIONS)
    with switch_drops(pop, f"ip daddr {FLOOD_GROUP}"):
        change_ports(clients, connections)
        clients.run(FLOOD_OUTAGE_S)
    return count_stalls(pop, clients, connections)


def _state_of_3(pop: Pop) -> str:
    return next(member["state"] for member in pop.box.status(1)["members"] if member["host"] == 3)


def _drain_host_3(pop: Pop) -> None:
    request(pop.box, 3, "drain")
    wait_for(lambda: _state_of_3(pop) == "draining", "the drain at host 1", poll_s=POLL_S)


def one_socket(pop: Pop) -> Counts:
    """Clients of the draining host 3 open a second connection from the same socket, to host 1."""
    clients, connections = open_known(pop, CONNECTIONS)
    first = [connection for connection in connections if connection.host == 3]
    if pop.has_agents:
        _drain_host_3(pop)
    pop.box.set_next_hops([1])
    second = clients.open_beside(first)
    elsewhere = sum(connection.host != 1 for connection in second)
    counts = {"second connections miss host 1": Count(elsewhere, len(second))}

    def count_broken(when: str) -> None:
        # A host that claims the address needs two replies and its gossip to take the client.
        for connection in (*first, *second):
            connection.send_request()
        clients.run(REPLY_GAP_S)
        broken = clients.unanswered(first + second, PATIENCE_S if pop.has_agents else HOPELESS_S)
        for name, group in (("first", first), ("second", second)):
            harmed = sum(connection in broken for connection in group)
            counts[f"{name} connections break {when}"] = Count(harmed, len(group))

    if not pop.has_agents:
        assert not clients.unanswered(second)
    count_broken("at host 1")
    pop.box.set_next_hops([2])
    count_broken("at host 2")
    for connection in second:
        connection.change_id()
    count_broken("after the second's new id")
    return counts


def second_is_handed_off(pop: Pop) -> Counts:
    """Each socket of host 3's clients connects again, by way of host 2. Both hosts drain."""
    clients, connections = open_known(pop, CONNECTIONS)
    first = [connection for connection in connections if connection.host == 3]
    pop.box.set_next_hops([2])
    if pop.has_agents:
        request(pop.box, 2, "drain")
        _drain_host_3(pop)
        # Until host 2 learns of that drain, host 3 may get its own clients, and serves them.
        wait_for(lambda: pop.box.status(2)["services"][0]["takers"] == [1], "host 2's only taker")
    second = clients.open_beside(first)
    missed = sum(connection.host != (1 if pop.has_agents else 2) for connection in second)
    counts = {"second connections stall or miss their host": Count(missed, len(second))}
    for when, pause_s in (("at once", 0), ("later", HAND_OFF_S)):
        clients.run(pause_s)
        broken = clients.unanswered(first + second, PATIENCE_S if pop.has_agents else HOPELESS_S)
        counts[f"connections break {when}"] = Count(len(broken), 2 * len(first))
    return counts
