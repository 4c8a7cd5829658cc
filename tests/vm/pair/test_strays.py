# SPDX-License-Identifier: BSD-2-Clause
"""Tests that every stray that zero-copy loops forward between two kernels is accounted for.

The hosts learn the sessions from real gossip.
"""

from __future__ import annotations

import random
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from tests.vm.pair.world import CPUS, POLL_S, QUEUES, VIP, Change, Pair, deliver
from tests.waiting import wait_for

FLOWS = 16  # The chance that one of the queues gets no flow is 1 in 2^15.
SPREAD_FLOWS = 40  # The chance that they all miss half of the queues is 1 in 2^40.
MSS = 256
TIMESTAMPS = 12  # The bytes of the TCP timestamp option in each segment.
# The limit per connection. All connections together fit into the tap devices' queues.
IN_FLIGHT_BYTES_MAX = 100_000
LOSSES = ("rx_dropped", "rx_invalid", "rx_full", "tx_invalid")


@pytest.mark.parametrize("packets", [20_000, 200_000])
def test_strays_arrive_and_every_frame_is_accounted_for(pop: Pair, packets: int) -> None:
    with pop.connections(FLOWS, MSS) as made, only_from(pop, made):
        a, b = (Change(host) for host in pop.hosts)
        losses = [socket_losses(pop, number) for number in range(2)]
        before = pop.tap_drops(pop.b)
        pop.route(pop.a)
        share = packets * (MSS - TIMESTAMPS) // FLOWS
        with ThreadPoolExecutor(FLOWS) as threads:
            list(threads.map(lambda numbered: upload(*numbered, share), enumerate(made)))
        lost = pop.tap_drops(pop.b) - before

        def arrived() -> bool:
            strays = a.refresh().sent() - a.program["probe_answered"]
            # What the XDP program sends while a loop is behind may find the TX ring full.
            return strays - a.driver["tx_xdp_tx_drops"] == b.refresh().tunnelled() + lost

        wait_for(arrived, "all to arrive", poll_s=POLL_S)
    assert b.tunnelled() >= packets
    assert b.tunnelled() == b.program["delivered_stray"] + b.program["delivered_flood"], b.program
    for change in (a, b):
        change.check_one_verdict_per_frame()
    assert a.driver["tx_xdp_tx_drops"] <= a.program["loop_behind"]
    a.check_the_loops()
    assert [socket_losses(pop, number) for number in range(2)] == losses
    each = [a.driver[f"rx{queue}_xdp_redirects"] for queue in range(QUEUES)]
    assert sum(each) == a.driver["rx_xdp_redirects"]
    assert all(each), "the flows are spread over the queues"


@contextmanager
def only_from(pop: Pair, connections: list[socket.socket]) -> Iterator[None]:
    """Drops the late packets of earlier tests' connections, which no host would deliver."""
    ports = ",".join(str(connection.getsockname()[1]) for connection in connections)
    rule = f"type filter hook forward priority 0; ip daddr {VIP} tcp sport != {{ {ports} }} drop;"
    pop.router.exec(f"nft table ip only {{ chain clients {{ {rule} }}; }}")
    try:
        yield
    finally:
        pop.router.exec("nft delete table ip only")


def upload(number: int, connection: socket.socket, length: int) -> None:
    """Uploads random data in pieces, each of which the server confirms with its digest."""
    source = random.Random(number)
    while length > 0:
        deliver(connection, source.randbytes(min(length, IN_FLIGHT_BYTES_MAX)))
        length -= IN_FLIGHT_BYTES_MAX


def socket_losses(pop: Pair, number: int) -> list[dict[str, int]]:
    """Returns the loss counters of each queue's AF_XDP socket, which must be in zero-copy mode."""
    sockets = pop.hosts[number].ask("xdp_sockets")
    assert [sock["queue"] for sock in sockets] == list(range(QUEUES))
    assert all(sock["zero_copy"] for sock in sockets)
    return [{name: sock[name] for name in LOSSES} for sock in sockets]


def test_queue_count_change_is_refused_and_forwarding_continues(pop: Pair) -> None:
    with pop.connections(FLOWS) as made:
        a = Change(pop.a)
        pop.route(pop.a)
        with pytest.raises(AssertionError, match="Invalid argument"):
            pop.a.run("ethtool -L xg0 combined 1")
        for connection in made:
            deliver(connection, bytes(5000))
        assert a.refresh().program["stray_forwarded"] > FLOWS
        a.check_one_verdict_per_frame()
        assert socket_losses(pop, 0)


def test_strays_on_the_queues_that_the_driver_adds_are_forwarded(pop: Pair) -> None:
    """No socket can send on those queues, so the XDP program must forward their strays."""
    with pop.connections(SPREAD_FLOWS, owner=pop.a) as made:
        b = Change(pop.b)
        pop.route(pop.b)
        for connection in made:
            deliver(connection, bytes(5000))
        sent = b.refresh().driver
    assert sum(sent[f"rx{queue}_xdp_tx"] for queue in range(QUEUES, QUEUES + CPUS)) > 0
    assert socket_losses(pop, 1)


def test_host_that_was_declared_dead_forwards_to_its_accuser_again(pop: Pair) -> None:
    """It does so only once the accuser has answered a probe. All of A's queues are zero-copy."""
    refutations = pop.b.counters()["gossip"]["refutations"]
    rule = f"type filter hook forward priority 0; ether saddr {pop.b.mac} drop;"
    pop.router.exec(f"nft table bridge mute {{ chain peers {{ {rule} }}; }}")
    try:
        wait_for(lambda: pop.a.counters()["members"]["2"] == "dead", "the verdict", poll_s=POLL_S)
        wait_for(
            lambda: pop.b.counters()["gossip"]["refutations"] > refutations, "the accusation",
            poll_s=POLL_S,
        )  # fmt: skip
        a, b = (Change(host) for host in pop.hosts)
    finally:
        pop.router.exec("nft delete table bridge mute")
    wait_for(lambda: a.refresh().program["probe_answered"], "the answer", poll_s=POLL_S)
    with pop.connections(FLOWS, owner=pop.a) as made:
        pop.route(pop.b)
        for connection in made:
            deliver(connection, bytes(5000))
    assert a.refresh().driver["tx_xdp_tx_drops"] == 0
    assert b.refresh().program["stray_forwarded"] >= FLOWS, "floods have delivered the strays"
