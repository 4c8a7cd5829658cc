# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a question about one client is answered without work for the other clients."""

import socket
import time
from contextlib import ExitStack
from unittest.mock import Mock

import pytest

from pyxdp_gossip import Session
from pyxdp_gossip.agent.control import handlers
from pyxdp_gossip.agent.sessions import lookup
from pyxdp_gossip.api.sessions import Found
from tests.kernel import nodes
from tests.waiting import WAIT_TIMEOUT_S, wait_for

hosts = nodes.hosts
VIP = "198.51.100.1"
UDP_CLIENTS = lookup.LISTING_BATCH + 10


@pytest.fixture
def routed(hosts):
    """Returns a host with the VIP, and a host without an agent that is its client."""
    host, far = hosts
    host.namespace.ip(f"addr replace {VIP}/32 dev lo")
    far.namespace.ip(f"route replace {VIP} via {host.address}")
    return hosts


def entries(node, client):
    return [entry for _, entry in node.find(*client)]


@pytest.mark.slow
@pytest.mark.parametrize("port", [80, 8080], ids=["socket", "NAT"])
def test_own_connection_is_confirmed_without_a_listing(routed, monkeypatch, port):
    host, far = routed
    if port != 80:
        for rule in (
            "add table ip nat",
            "add chain ip nat pre { type nat hook prerouting priority dstnat ; }",
            f"add rule ip nat pre ip daddr {VIP} tcp dport 80 dnat to {host.address}:{port}",
        ):
            host.namespace.exec(f"nft {rule}")
    with (
        host.namespace.run(socket.create_server, ("", port)) as listener,
        far.namespace.run(socket.create_connection, (VIP, 80), WAIT_TIMEOUT_S) as connection,
        nodes.running(host) as node,
    ):
        client = connection.getsockname()
        assert [session.client_port for session in node.own_sessions()] == [client[1]]
        monkeypatch.delattr(lookup.OwnSessions, "select")
        assert entries(node, client) == [Found(1, False, True)]
        listener.accept()[0].close()
        assert connection.recv(1) == b""
        connection.close()
        wait_for(lambda: entries(node, client) in ([], [Found(1, True, False)]), "the close")


@pytest.mark.slow
def test_questions_create_objects_only_for_the_sessions_of_the_reply(routed, monkeypatch):
    host, far = routed
    host.tables["service"] = [{"vip": VIP, "port": 4000, "protocol": "udp"}]
    nodes.configure(host)
    with ExitStack() as stack:
        server, *clients = (
            stack.enter_context(
                side.namespace.run(socket.socket, socket.AF_INET, socket.SOCK_DGRAM)
            )
            for side in (host, *[far] * UDP_CLIENTS)
        )
        server.bind((VIP, 4000))
        server.settimeout(WAIT_TIMEOUT_S)
        node = stack.enter_context(nodes.running(host))

        def are_all_sessions():
            for client in clients:
                client.sendto(b"hello", (VIP, 4000))
                server.sendto(*server.recvfrom(99))
            time.sleep(0.3)  # A session begins with replies that are a second apart.
            return len(node.own_sessions()) == UDP_CLIENTS

        wait_for(are_all_sessions, "the sessions")
        monkeypatch.setattr(lookup, "Session", created := Mock(wraps=Session))
        monkeypatch.setattr(handlers, "SESSIONS_MAX", 5)
        port = clients[-1].getsockname()[1]
        assert entries(node, (far.address, port)) == [Found(1, False, True)]
        assert created.call_count == 1
        for request, count in (
            ({}, UDP_CLIENTS),
            ({"client": far.address, "service": f"udp {VIP}:4000"}, UDP_CLIENTS),
            ({"client": f"{far.address}:{port}"}, 1),
            ({"client": "a08:c::"}, 0),  # This begins with the bytes of the IPv4 client.
            ({"service": f"tcp {VIP}:4000"}, 0),
        ):
            created.reset_mock()
            reply = handlers.RequestHandlers(node, node._runner)({"do": "sessions", **request})
            assert reply["count"] == count, request
            assert created.call_count == len(reply["sessions"]) == min(count, 5), request


@pytest.mark.slow
def test_address_without_a_port_is_found_among_hundreds_of_services(hosts):
    host = hosts[0]
    host.tables["service"] = [
        {"vip": vips, "port": 443, "protocol": "udp"}
        for vips in ("198.51.100.0/24", "2001:db8:100::/122")
    ]
    nodes.configure(host)
    with nodes.running(host) as node:
        for client, vip in (
            ("203.0.113.9", "198.51.100.{}"),
            ("[2001:db8::9]", "[2001:db8:100::{}]"),
        ):
            sessions = [
                Session.udp(f"{client}:{port}", f"{vip.format(number)}:443")
                for number, port in ((1, 1), (1, 65535), (39, 51000))
            ]
            for session in sessions:
                node.claim(session)
            assert dict(node.find(sessions[0].client)) == dict.fromkeys(sessions, Found(1, False))
        assert node.find("203.0.113.10") == []
