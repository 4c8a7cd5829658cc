# SPDX-License-Identifier: BSD-2-Clause
"""Tests what listeners, NAT rules and resets show about a service's server."""

from __future__ import annotations

import resource
import socket
from collections.abc import Callable
from ipaddress import ip_address

import pytest

from pyxdp_gossip.agent.announce.checks.shared_checks import SEPARATE_MAX, SharedChecks
from pyxdp_gossip.agent.proxy_state.evidence import Server
from pyxdp_gossip.config.announce import AnnounceConfig
from pyxdp_gossip.session import Service
from tests.kernel.namespaces import Namespace
from tests.server_probe import ServerProbe

SERVICES = [Service(ip_address("127.0.1.1") + n, 80, "tcp") for n in range(SEPARATE_MAX + 1)]


@pytest.fixture
def host(netns: Callable[[str], Namespace]) -> Namespace:
    made = netns("host")
    made.ip("link set lo up")
    return made


def add_rule(host: Namespace, port: int = 80) -> None:
    host.exec("nft add table ip proxy")
    host.exec("nft add chain ip proxy in { type nat hook prerouting priority dstnat ; }")
    host.exec(f"nft add rule ip proxy in tcp dport {port} redirect to 8080")


def test_idle_proxy_that_has_moved_behind_nat_is_not_missing(host: Namespace) -> None:
    probe = host.run(ServerProbe, SERVICES[:1])
    add_rule(host)
    host.run(probe.missing)
    with host.run(socket.create_server, ("", 80)):
        host.run(probe.missing)
    probe.resets[0] += 1
    probe.behind_nat.add(0)
    host.run(probe.missing)
    probe.behind_nat.clear()
    assert not host.run(probe.missing)
    probe.resets[0] += 1
    assert host.run(probe.missing)


def test_listener_behind_nat_is_not_missing_until_a_client_is_refused(host: Namespace) -> None:
    add_rule(host)
    probe = host.run(ServerProbe, SERVICES[:2])
    probe.resets.update({0: 7, 1: 7})
    assert host.run(probe.missing) == host.run(probe.missing) == []
    probe.resets[1] += 1
    assert host.run(probe.missing) == [SERVICES[1]]
    probe.behind_nat.add(1)
    assert not host.run(probe.missing)


def test_only_a_services_own_new_rule_may_replace_its_listener(host: Namespace) -> None:
    probe = host.run(ServerProbe, SERVICES[:1])
    for _ in ("without a rule of its own", "with one"):
        with host.run(socket.create_server, ("", 80)):
            assert not host.run(probe.missing)
        assert not host.run(probe.missing)  # The proxy may be restarting.
        add_rule(host, 9100)
        assert host.run(probe.find) == [Server.NOTHING]
        add_rule(host)
        assert host.run(probe.find) == [Server.MAYBE_NOTHING]
        assert host.run(probe.missing)


def test_vip_counts_as_translated_only_with_a_rule_for_one_of_its_ports(host: Namespace) -> None:
    vip = SERVICES[0].vip
    probe = host.run(ServerProbe, [SERVICES[0], Service(vip, 80, "udp")])
    for port in (9100, 80):
        add_rule(host, port)
        host.run(probe.find)
        assert probe.servers.is_translated(vip) == (port == 80)


def test_servers_stay_as_they_were_while_no_descriptor_is_free(host: Namespace) -> None:
    def missing_without_descriptors() -> list[Service]:
        limits = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
        try:
            return probe.missing() + probe.missing()
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, limits)

    add_rule(host)
    probe = host.run(ServerProbe, [SERVICES[0], Service(SERVICES[0].vip, 81, "tcp")])
    with host.run(socket.create_server, ("", 81)):
        for _ in ("before the first read", "after it"):
            assert not host.run(missing_without_descriptors)
            assert host.run(probe.find) == [Server.MAYBE_NAT, Server.LISTENER]


def test_vips_get_their_own_checks_once_nat_replaces_a_wildcard_listener(host: Namespace) -> None:
    shared = SharedChecks(list(filter(None, map(AnnounceConfig(7946).target, SERVICES))), 0)
    with host.run(socket.create_server, ("", 80)):
        host.run(shared.plan)
    add_rule(host, 9100)
    assert len(set(host.run(shared.plan).values())) == 1
    add_rule(host)
    assert len(set(host.run(shared.plan).values())) == len(SERVICES)
