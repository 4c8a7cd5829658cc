# SPDX-License-Identifier: BSD-2-Clause
"""Tests a POP without multicast, in which gossip and floods are sent to each host by unicast."""

import socket
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack

import pytest

from pyxdp_gossip.popbox import Box, names
from pyxdp_gossip.popbox.agents import GOSSIP_PORT
from pyxdp_gossip.popbox.crowd import Crowd
from pyxdp_gossip.popbox.namespaces import inside
from tests.box.kept import KeepPop, MakeBox
from tests.box.pop import RunningPop, assert_nothing_broke, change_hops, nothing_misdelivered
from tests.box.table_truth import wait_tables_match
from tests.box.traffic import Connection, lost, session_of
from tests.waiting import POLL_S, WAIT_TIMEOUT_S, wait_for

pytestmark = pytest.mark.slow

Fetch = Callable[[Box, int, int], list[int]]

HOSTS = 4
NO_GOSSIP, KILLED = 3, 1
FEW = 8
REQUESTS = 30  # Each request is relayed by one of three hosts, chosen at random.
CONNECTIONS = 80
SHORT = 40
GROUP = "239.192.7.77"
PORT = 7777
TUNNEL_PORT = 6080
FLOOD_COUNTERS = ("miss_flooded", "flood_copies", "delivered_flood", "flood_unknown")


@pytest.fixture
def pop(keep_pop: KeepPop) -> RunningPop:
    """Returns a POP of four hosts with agents, whose configurations list the other hosts."""
    return keep_pop(hosts=HOSTS, multicast=False)


def wait_states(box: Box, observers: tuple[int, ...], wanted: dict[int, str]) -> None:
    """Waits until the agents of all `observers` report the wanted state for every other host."""

    def agreed() -> bool:
        for observer in observers:
            states = box.agent_stats(observer)["members"]
            others = {str(host): state for host, state in wanted.items() if host != observer}
            if states != others:
                return False
        return True

    wait_for(agreed, f"all say {wanted}")


@pytest.mark.parametrize("multicast", [True, False])
def test_box_network_carries_multicast_only_if_enabled(make_box: MakeBox, multicast: bool) -> None:
    box = make_box(hosts=2, proxy="none", multicast=multicast)
    source, target = (names.host_address(host).ipv4 for host in box.host_ids)
    with inside(box.host_namespace(2)):
        receiver = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    with inside(box.host_namespace(1)):
        sender = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    with receiver, sender:
        receiver.settimeout(WAIT_TIMEOUT_S)
        receiver.bind(("", PORT))
        joined = socket.inet_aton(GROUP) + socket.inet_aton(target)
        receiver.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, joined)
        sender.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton(source))
        sender.sendto(b"to the group", (GROUP, PORT))
        sender.sendto(b"to the host", (target, PORT))
        first = receiver.recv(100)
    assert first == (b"to the group" if multicast else b"to the host")


def ask_by_all_hops(box: Box, connections: list[Connection]) -> None:
    """Asserts that each connection's owner replies, whichever host its packets arrive at."""
    owners = [connection.ask() for connection in connections]
    for hop in box.host_ids:
        box.set_next_hops([hop])
        assert [connection.ask() for connection in connections] == owners
    box.set_next_hops(box.host_ids)


def test_connections_survive_a_killed_agent_and_one_that_gets_no_gossip(
    pop: RunningPop, fetch: Fetch
) -> None:
    box = pop.box
    gossip_rule = f'iifname "eth0" udp dport {GOSSIP_PORT}'
    with nothing_misdelivered(box), Crowd(box, CONNECTIONS, seed=1) as crowd:
        crowd.wait_ready()
        assert wait_tables_match(box) == CONNECTIONS
        change_hops(box, 3, 1, crowd)
        assert pop.count_all("delivered_stray") > 0
        with lost(box, box.host_namespace(NO_GOSSIP), "input", gossip_rule):
            unannounced = [Connection(box, family).connect() for family in (4, 6) * FEW]
            ask_by_all_hops(box, unannounced)
            assert pop.count(NO_GOSSIP, "miss_flooded") > 0
            change_hops(box, 2, 2, crowd)
        box.kill_agent(KILLED)
        # Some of these connections open and close on that host without being announced.
        assert len(fetch(box, 4, SHORT)) == SHORT
        unannounced += [Connection(box, family).connect() for family in (4, 6) * FEW]
        ask_by_all_hops(box, unannounced)
        assert pop.count(KILLED, "miss_relayed") > 0
        change_hops(box, 2, 3, crowd)
        pop.start_agent(KILLED)
        assert wait_tables_match(box) == CONNECTIONS + len(unannounced)
        change_hops(box, 2, 4, crowd)
        assert_nothing_broke(crowd.finish())
        ask_by_all_hops(box, unannounced)
        for connection in unannounced:
            connection.close()
    assert wait_tables_match(box) == 0


@pytest.fixture
def connection(pop: RunningPop) -> Iterator[Connection]:
    """Yields a connection that host 1 owns, and whose packets arrive at host 2."""
    pop.box.set_next_hops([1])
    made = Connection(pop.box).connect()
    assert made.ask() == 1
    pop.wait_owner(session_of(made.port), 1)
    pop.box.set_next_hops([2])
    yield made
    made.close()


def test_miss_is_copied_to_each_host_and_only_the_owner_accepts_it(
    pop: RunningPop, connection: Connection
) -> None:
    session = session_of(connection.port)

    def is_copied_to_all() -> bool:
        before = [pop.count_all(name) for name in FLOOD_COUNTERS]
        pop.forget(2, session)
        assert connection.ask() == 1
        pop.ask_until_healed(connection, session, 1)

        def counted() -> bool:
            flooded, copies, taken, unknown = (
                pop.count_all(name) - was for name, was in zip(FLOOD_COUNTERS, before, strict=True)
            )
            others = (HOSTS - 2) * flooded  # One host gets the original frame, which is not a copy.
            return flooded > 0 and (copies, taken, unknown) == (others, flooded, others)

        return any(counted() or time.sleep(POLL_S) for _ in range(20))

    with nothing_misdelivered(pop.box):
        wait_for(
            is_copied_to_all, "each copy of a miss"
        )  # Retry, because a busy loop drops some copies.


@pytest.mark.full
def test_misses_are_relayed_to_another_host_while_no_loop_runs(
    pop: RunningPop, connection: Connection
) -> None:
    box, session = pop.box, session_of(connection.port)
    with nothing_misdelivered(box):
        box.kill_agent(2)
        pop.forget(2, session)
        for _ in range(REQUESTS):
            assert connection.ask() == 1
        assert pop.count(2, "miss_relayed") > REQUESTS
        assert pop.count_all("misdirected_flooded") > 0, "each was sent to the owner by chance"
        wait_for(
            lambda: pop.count_all("delivered_flood") == pop.count_all("miss_relayed"),
            "each to be delivered",
        )
        assert pop.count_all("miss_flooded", "misdirected_dropped") == 0
        pop.start_agent(2)
        pop.ask_until_healed(connection, session, 1)


@pytest.mark.full
def test_relays_without_loops_reach_the_owner_by_their_tables(
    pop: RunningPop, connection: Connection
) -> None:
    with nothing_misdelivered(pop.box):
        for host in (2, 3, 4):
            pop.box.kill_agent(host)
        pop.forget(2, session_of(connection.port))
        for _ in range(REQUESTS):
            assert connection.ask() == 1
            assert pop.count_all("misdirected_dropped") == 0
        assert pop.count_all("misdirected_flooded") > 0, "each was sent to the owner by chance"
        for host in (2, 3, 4):
            pop.start_agent(host)


@pytest.mark.full
def test_hosts_with_one_seed_find_all_members_and_recover_from_a_partition(
    make_box: MakeBox,
) -> None:
    box = make_box(hosts=HOSTS, proxy="none", multicast=False)
    first, second = (names.host_address(host).ipv4 for host in (1, 2))
    alive = dict.fromkeys(box.host_ids, "alive")
    box.start_agent(1, {"gossip": {"members": [second], "expect": 1}})
    box.start_agents([2, 3, 4], {"gossip": {"members": [first]}})
    wait_states(box, box.host_ids, alive)
    with ExitStack() as stack:
        for host in box.host_ids:
            others = [4] if host != 4 else [1, 2, 3]
            addresses = ", ".join(names.host_address(other).ipv4 for other in others)
            rule = f"ip daddr {{ {addresses} }} udp dport {{ {GOSSIP_PORT}, {TUNNEL_PORT} }}"
            stack.enter_context(lost(box, box.host_namespace(host), "output", rule))
        wait_states(box, (1, 2, 3), alive | {4: "dead"})
        wait_states(box, (4,), dict.fromkeys(box.host_ids, "dead"))
    wait_states(box, box.host_ids, alive)
    assert box.agent_stats(4)["socket"]["send_failed"] > 0
