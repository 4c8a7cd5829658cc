# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a former listener stops counting once NAT rules may have replaced it."""

from __future__ import annotations

import socket
from collections.abc import Callable
from ipaddress import ip_address

import pytest

from pyxdp_gossip.agent.health.host_checks import ListenerCheck
from pyxdp_gossip.announce.shared_checks import SEPARATE_MAX, SharedChecks
from pyxdp_gossip.config.announce import AnnounceConfig
from pyxdp_gossip.session import Service
from tests.kernel.namespaces import Namespace

SERVICES = [Service(ip_address("127.0.1.1") + n, 80, "tcp") for n in range(SEPARATE_MAX + 1)]


@pytest.fixture
def host(netns: Callable[[str], Namespace]) -> Namespace:
    made = netns("host")
    made.ip("link set lo up")
    return made


def add_rule(host: Namespace) -> None:
    host.exec("nft add table ip proxy")
    host.exec("nft add chain ip proxy in { type nat hook prerouting priority dstnat ; }")
    host.exec("nft add rule ip proxy in tcp dport 80 redirect to 8080")


def test_idle_proxy_that_has_moved_behind_nat_is_not_missing(host: Namespace) -> None:
    behind_nat, resets, services = set[int](), [0], {SERVICES[0]: 0}
    check = ListenerCheck(behind_nat, resets.__getitem__)
    add_rule(host)
    host.run(check.problems, services)
    with host.run(socket.create_server, ("", 80)):
        host.run(check.problems, services)
    resets[0] += 1
    behind_nat.add(0)
    host.run(check.problems, services)
    behind_nat.clear()
    assert not host.run(check.problems, services)
    resets[0] += 1
    assert host.run(check.problems, services)


def test_vips_get_their_own_checks_once_nat_replaces_a_wildcard_listener(host: Namespace) -> None:
    shared = SharedChecks(list(filter(None, map(AnnounceConfig(7946).target, SERVICES))), 0)
    with host.run(socket.create_server, ("", 80)):
        host.run(shared.plan)
    assert len(set(host.run(shared.plan).values())) == 1
    add_rule(host)
    assert len(set(host.run(shared.plan).values())) == len(SERVICES)
