# SPDX-License-Identifier: BSD-2-Clause
"""Tests hosts with a second network, for traffic between the hosts or for management."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from typing import Final

import pytest

from pyxdp_gossip.popbox import names
from tests.box.kept import MakeBox
from tests.box.lab import LabBox
from tests.box.traffic import Connection
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

CONNECTIONS: Final = 5
CLUSTER: Final = "10.9.0"
LOG_IN: Final = "192.168.77"
SECOND_NETWORK: Final = """
ip link add back mtu {mtu} type bridge mcast_snooping 0
ip link set back up
"""
SECOND_NIC: Final = """
ip link add back{host} mtu {mtu} type veth peer name eth1 mtu {mtu} netns {space}
ip link set back{host} master back up
ethtool -K back{host} tx off tso off gso off gro on
"""
BY_SOURCE: Final = """
ip route add {pop}/24 dev eth0 scope link table 101
ip route add default via {router} dev eth0 table 101
ip rule add from {address} lookup 101
ip rule add from {vip} lookup 101
ip route replace default via {log_in}.1 dev eth1
ip route del {pop}/24 dev eth0
"""


def plug_second(box: LabBox, network: str) -> None:
    """Connects a new interface eth1 of each host to a separate network."""
    router = box.router_namespace()
    box.run_in(router, ["sh", "-ec", SECOND_NETWORK.format(mtu=names.POP_MTU)])
    for host in box.host_ids:
        space = box.host_namespace(host)
        port = SECOND_NIC.format(host=host, mtu=names.POP_MTU, space=space)
        box.run_in(router, ["sh", "-ec", port])
        address = f"ip link set eth1 up; ip addr add {network}.{10 + host}/24 dev eth1"
        box.run_in(space, ["sh", "-ec", address])


@contextmanager
def connections(box: LabBox) -> Iterator[list[Connection]]:
    """Yields connections to host 1, each of which has received a reply."""
    box.set_next_hops([1])
    with ExitStack() as stack:
        made = [stack.enter_context(closing(Connection(box).connect())) for _ in range(CONNECTIONS)]
        assert {connection.ask() for connection in made} == {1}
        yield made


def test_interface_without_client_traffic_is_reported(make_box: MakeBox) -> None:
    box = make_box(hosts=2)
    plug_second(box, CLUSTER)
    box.start_agents(settings={"host": {"interface": "eth1"}})
    assert "clients_unseen" not in box.problems(1)
    with connections(box):
        wait_for(lambda: "clients_unseen" in box.problems(1), "the problem")
    found = box.problems(1)["clients_unseen"]
    assert "eth1" in found["text"]
    assert 'interface = "eth0"' in found["remedy"]


def test_clients_and_hosts_can_use_separate_networks(make_box: MakeBox) -> None:
    """This is the configuration that the remedy for `clients_unseen` recommends."""
    box = make_box(hosts=2, multicast=False)
    plug_second(box, CLUSTER)
    for host in box.host_ids:
        other = f"{CLUSTER}.{10 + 3 - host}"
        own = {"interfaces": ["eth0", "eth1"], "address": f"{CLUSTER}.{10 + host}"}
        box.agent(host).spawn({"host": own, "gossip": {"members": [other]}})
    for host in box.host_ids:
        box.agent(host).wait_ready()
    with connections(box) as made:
        box.set_next_hops([2])
        assert {connection.ask() for connection in made} == {1}
    assert "clients_unseen" not in box.problems(1)


def strays_of(box: LabBox, host: int, made: list[Connection]) -> int:
    """Sends a request on each connection, and returns how many strays the host has forwarded."""
    assert {connection.ask() for connection in made} == {1}
    return box.agent_stats(host)["dataplane"]["stray_forwarded"]


def test_strays_leave_by_the_routing_table_of_the_hosts_address(make_box: MakeBox) -> None:
    """As is common in clouds, the main routing table leads out through the management NIC."""
    box = make_box(hosts=2, multicast=False)
    plug_second(box, LOG_IN)
    words = {"pop": "10.8.0.0", "router": names.ROUTER4, "vip": names.VIP4, "log_in": LOG_IN}
    for host in box.host_ids:
        script = BY_SOURCE.format(address=names.host_address(host).ipv4, **words)
        box.run_in(box.host_namespace(host), ["sh", "-ec", script])
    box.start_agents()
    with connections(box) as made:
        box.set_next_hops([2])
        wait_for(lambda: strays_of(box, 2, made) > 0, "a stray, sent by the table")
        # systemd-networkd deletes rules that it did not create, and another tool restores them.
        for word in ("del", "add"):
            for source in (names.host_address(2).ipv4, names.VIP4):
                rule = ["ip", "rule", word, "from", source, "lookup", "101"]
                box.run_in(box.host_namespace(2), rule)
        assert {connection.ask() for connection in made} == {1}
