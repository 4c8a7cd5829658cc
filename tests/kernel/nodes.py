# SPDX-License-Identifier: BSD-2-Clause
"""Runs two `Node` objects inside the test process, each in the namespace of its own host."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from pyxdp_gossip import Config, MemberState, Node, Session
from tests.kernel.agent_host import DEVICE, WAIT_TIMEOUT_S, AgentHost, agent_host
from tests.kernel.namespaces import Namespace
from tests.waiting import wait_for

Pair = tuple[AgentHost, AgentHost]
SERVICES = [
    {"vip": "198.51.100.1", "port": 80, "protocol": "tcp"},
    {"vip": "198.51.100.1", "port": 443, "protocol": "udp"},
    {"vip": "2001:db8:100::1", "port": 443, "protocol": "udp"},
]
QUIC4 = Session.udp("203.0.113.9:51000", "198.51.100.1:443")
QUIC6 = Session.udp("[2001:db8:c::9]:51000", "[2001:db8:100::1]:443")
CALLS: list[Callable[[Node], object]] = [
    lambda node: node.owner(QUIC4),
    lambda node: node.claim(QUIC4),
    lambda node: node.release(QUIC4),
    lambda node: node.members(),
    lambda node: node.stats(),
    lambda node: node.report(),
    lambda node: node.drain(),
]


@contextmanager
def two_hosts(make: Callable[[str], Namespace], folder: Path, queues: int = 0) -> Iterator[Pair]:
    """Yields two hosts in new namespaces, joined by one link."""
    with agent_host(make("a"), folder, 1) as one, agent_host(make("b"), folder, 2) as two:
        one.connect(two.namespace, queues=queues)
        two.namespace.ip(f"addr add {two.address}/24 dev {DEVICE}")
        for host in (one, two):
            host.tables["service"] = SERVICES
            host.config.write_text("")
            configure(host)
        yield one, two


@pytest.fixture
def hosts(netns: Callable[[str], Namespace], tmp_path: Path) -> Iterator[Pair]:
    """Yields two hosts that only this test uses."""
    with two_hosts(netns, tmp_path) as made:
        yield made


def configure(host: AgentHost, **changes: Any) -> None:
    """Writes the host's configuration. `changes` sets keys of the [host] table."""
    services = host.tables.pop("service")
    host.configure({"host": changes})
    text = host.config.read_text()
    for service in services:
        rows = [f'{key} = "{value}"' if isinstance(value, str) else f"{key} = {value}"
                for key, value in service.items()]  # fmt: skip
        text += "\n".join(["[[service]]", *rows, ""])
    host.config.write_text(text)
    host.tables["service"] = services


@pytest.fixture
def host(hosts: Pair) -> AgentHost:
    """Returns the host under test, which is the first of the two."""
    return hosts[0]


def node_of(host: AgentHost) -> Node:
    """Returns a node for the host, without starting it."""
    return Node(Config.load(host.config))


@contextmanager
def running(host: AgentHost) -> Iterator[Node]:
    """Starts a node in the host's namespace, yields it once it is synced, and makes it leave."""
    node = node_of(host)
    host.namespace.run(node.start)  # The node's threads inherit the namespace.
    try:
        node.wait_synced(WAIT_TIMEOUT_S)
        yield node
    finally:
        node.stop(stay_attached=False)


@contextmanager
def both(hosts: Pair) -> Iterator[tuple[Node, Node]]:
    """Yields a running node for each host, once each has the other as an alive member."""
    with running(hosts[0]) as one, running(hosts[1]) as two:
        wait_for_state(one, 2, MemberState.ALIVE)
        wait_for_state(two, 1, MemberState.ALIVE)
        yield one, two


def wait_for_state(node: Node, host: int, state: MemberState) -> None:
    """Waits until the node reports this member state for another host."""
    wait_for(lambda: node.members().get(host) is state, f"host {host} to be {state.value}")


def assert_nothing_is_left(host: AgentHost) -> None:
    """Asserts that nothing is left on the interface, on the cgroup or in the neighbour table."""
    assert host.attached() == []
    assert "managed" not in host.namespace.ip("neigh show").split()
