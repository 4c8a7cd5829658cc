# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the flood group changes neither the host's source address nor its routes."""

import socket
from contextlib import closing, suppress
from ipaddress import ip_address

import pytest

from pyxdp_gossip.netlink import flood_group
from pyxdp_gossip.netlink.flood_group import FloodGroup
from tests.kernel.agent_host import DEVICE, agent_host
from tests.kernel.nodes import running
from tests.waiting import wait_for

GROUP, OWN, GATEWAY, ORIGIN = "239.192.7.2", "10.99.0.1", "169.254.0.1", "192.0.2.80"


@pytest.fixture
def host(netns, far, tmp_path):
    """Yields a host whose uplink has no address yet."""
    with agent_host(netns("h"), tmp_path) as made:
        made.connect(far)
        made.namespace.ip(f"addr flush dev {DEVICE}")
        made.configure({"host": {"address": OWN}})
        yield made


def add_address(host, device):
    host.namespace.ip(f"addr add {OWN}/32 dev {device}")
    host.namespace.ip(f"route replace default via {GATEWAY} dev {DEVICE} onlink")


def source_address(host):
    with (
        host.namespace.run(socket.socket, socket.AF_INET, socket.SOCK_DGRAM) as probe,
        suppress(OSError),
    ):
        probe.connect((ORIGIN, 53))
        return probe.getsockname()[0]


def is_member(host):
    return GROUP in host.namespace.ip(f"-4 maddr show dev {DEVICE}")


def network_state(host):
    return [
        host.namespace.ip(f"-4 {what}") for what in ("-br addr", "route show table all", "maddr")
    ]


def addresses(host):
    return host.namespace.ip(f"-4 -br addr show dev {DEVICE}").split()[2:]


@pytest.mark.parametrize("device", ["lo", DEVICE])
def test_source_address_and_routes_stay_as_without_an_agent(host, device):
    add_address(host, device)
    before = network_state(host)
    assert source_address(host) == OWN
    with running(host):
        assert is_member(host)
        assert source_address(host) == OWN
    assert network_state(host) == before


def test_group_moves_behind_an_address_that_is_added_again(host):
    add_address(host, DEVICE)
    with running(host):
        host.namespace.ip(f"addr del {OWN}/32 dev {DEVICE}")
        add_address(host, DEVICE)
        wait_for(lambda: addresses(host) == [f"{OWN}/32", f"{GROUP}/32"], "the group to move")
        assert source_address(host) == OWN


def test_secondary_address_does_not_move_the_group(host, monkeypatch):
    """The kernel lists it behind the group whatever the agent does, so moves would never end."""
    for address in (OWN, "10.99.0.2"):
        host.namespace.ip(f"addr add {address}/24 dev {DEVICE}")
    group = FloodGroup(host.namespace.run(socket.if_nametoindex, DEVICE), ip_address(GROUP))
    with closing(group):
        host.namespace.run(group.join)
        assert addresses(host) == [f"{OWN}/24", f"{GROUP}/32", "10.99.0.2/24"]
        monkeypatch.setattr(flood_group, "leave_group_address", lambda *_: pytest.fail("it moved"))
        host.namespace.run(group.join)
