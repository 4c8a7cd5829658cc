# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a client is reset if its owner is unreachable, and served if it is reachable."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from pyxdp_gossip.popbox import Box
from pyxdp_gossip.popbox.agents import Settings
from pyxdp_gossip.popbox.crowd import Crowd
from tests.box.families import ipv6_first
from tests.box.kept import KeepPop, MakeBox
from tests.box.pop import AGENTS, RunningPop, assert_nothing_broke
from tests.box.situations.traffic.clients import ACKNOWLEDGED_S
from tests.box.traffic import Connection, scaled_by_load, session_of
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

TUNNEL = "udp dport 6080"
DEFAULTS: Settings = {}  # The default grace period is 3 s.
SOON_S = 15.0
"""The time within which a reset must arrive. It is far below the client's own timeouts."""


@contextmanager
def dropped(box: Box, host: int, rule: str) -> Iterator[None]:
    """Makes the switch drop the packets to a host that match an nftables rule."""
    chain = f"chain out {{ type filter hook egress device h{host} priority 0; {rule} drop; }}"
    table = f"to_h{host}"
    text = f"table netdev {table} {{\n{chain}\n}}\n"
    box.run_in(box.router_namespace(), ["nft", "-f", "-"], text)
    try:
        yield
    finally:
        box.run_in(box.router_namespace(), ["nft", "delete", "table", "netdev", table])


def opened(pop: RunningPop, family: int = 4) -> tuple[Connection, int]:
    """Opens a connection, waits until all tables have it, and returns it with its owner."""
    connection = Connection(pop.box, family).connect()
    owner = connection.ask()
    pop.wait_owner(session_of(connection.port, family), owner)
    connection.socket.settimeout(scaled_by_load(SOON_S))
    return connection, owner


def stray(pop: RunningPop) -> tuple[Connection, int, int]:
    """Opens a connection, and routes its packets to another host than its owner.

    Returns the connection, its owner and the other host.
    """
    box = pop.box
    connection, owner = opened(pop)
    other = next(host for host in box.host_ids if host != owner)
    box.set_next_hops([other])
    return connection, owner, other


def is_reset(connection: Connection) -> bool:
    """Sends a request, and returns whether the connection is reset."""
    try:
        connection.ask()
    except ConnectionResetError:
        return True
    return False


@pytest.mark.full
@pytest.mark.parametrize("hosts", [2, 4])
def test_client_of_a_crashed_host_is_reset(make_box: MakeBox, hosts: int) -> None:
    box = make_box(hosts=hosts)
    pop = RunningPop(box, AGENTS)
    try:
        connection, owner = opened(pop)
        box.kill_host(owner)
        box.set_next_hops(set(box.host_ids) - {owner})
        assert is_reset(connection)
    finally:
        pop.close()


def assert_reset_when_killed(box: Box, connection: Connection, owner: int) -> None:
    """Kills the owner, and asserts a reset for a client that only receives, as in a download."""
    box.kill_host(owner)
    box.set_next_hops(set(box.host_ids) - {owner})
    with pytest.raises(ConnectionResetError):
        connection.socket.recv(1)


@pytest.mark.promise(3)
@ipv6_first
def test_forwarded_client_that_only_receives_is_reset_when_its_owner_dies(
    keep_pop: KeepPop, family: int
) -> None:
    pop = keep_pop(settings=DEFAULTS)
    connection, owner = opened(pop, family)
    pop.box.set_next_hops(set(pop.box.host_ids) - {owner})
    assert connection.ask() == owner
    time.sleep(ACKNOWLEDGED_S)
    assert_reset_when_killed(pop.box, connection, owner)


def test_idle_client_is_reset_if_reset_idle_after_s_is_set(make_box: MakeBox) -> None:
    pop = RunningPop(make_box(hosts=3), AGENTS, {"dataplane": {"reset_idle_after_s": 1}})
    try:
        assert_reset_when_killed(pop.box, *opened(pop))
    finally:
        pop.close()


@pytest.mark.full
def test_client_is_reset_if_the_tunnel_is_filtered(keep_pop: KeepPop) -> None:
    pop = keep_pop(settings=DEFAULTS)
    connection, owner, other = stray(pop)
    assert connection.ask() == owner
    with dropped(pop.box, owner, TUNNEL):
        assert is_reset(connection)
        message = "tunnel port closed"
        wait_for(lambda: message in log_of(pop.box, other), "it is noticed")
    again, owner, other = stray(pop)
    assert again.ask() == owner


@pytest.mark.full
def test_smaller_path_mtu_is_detected(keep_pop: KeepPop) -> None:
    """Without the detection, the tunnel would lose the client's largest segments, and only them."""
    pop = keep_pop(settings=DEFAULTS)
    connection, owner, other = stray(pop)
    with dropped(pop.box, owner, f"meta length > {14 + 1450}"):
        wait_for(lambda: f"peer={owner} mtu=1450" in log_of(pop.box, other), "it is noticed")
        assert connection.ask(padding=6000) == owner


@pytest.mark.full
def test_sessions_survive_while_the_switch_drops_multicast(make_box: MakeBox) -> None:
    box = make_box(hosts=3)
    pop = RunningPop(box, AGENTS)
    try:
        for host in box.host_ids:
            port = ["bridge", "link", "set", "dev", f"h{host}", "mcast_flood", "off"]
            box.run_in(box.router_namespace(), port)
        wait_for(lambda: "multicast missing" in log_of(box, 1), "the fallback")
        wait_for(lambda: set(members(box, 1)) == {"alive"}, "agents are alive")
        with Crowd(box, connections=60, seed=2) as crowd:
            crowd.wait_ready()
            box.set_next_hops([2])
            crowd.wait_report()
            assert_nothing_broke(crowd.finish())
    finally:
        pop.close()


def members(box: Box, host: int) -> list[str]:
    states: list[str] = list(box.agent_stats(host)["members"].values())
    return states


def log_of(box: Box, host: int) -> str:
    text: str = box.agent(host).log.read_text()
    return text
