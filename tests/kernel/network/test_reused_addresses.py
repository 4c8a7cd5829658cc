# SPDX-License-Identifier: BSD-2-Clause
"""Tests a machine that dies with one host id and returns at the same address with another."""

from __future__ import annotations

from ipaddress import IPv4Address

from scapy.layers.inet import IP, UDP
from scapy.layers.l2 import Ether

from pyxdp_gossip.addresses import packed16
from pyxdp_gossip.agent.formats.control_messages import path_payload
from pyxdp_gossip.agent.network import routing
from pyxdp_gossip.forward.cookie import tunnel_cookie
from tests.golden.world import OWN_ADDRESS, OWN_MAC, TUNNEL_PORT
from tests.kernel.network import routed_underlay
from tests.kernel.network.routed_underlay import (
    FAR_PEER,
    HOST,
    OLDER_SECRET,
    PEER,
    PEER_MAC,
    PEER_PORT,
    SECRETS,
    RoutingHarness,
    Underlay,
    new_routing,
)

shared_underlay, underlay = routed_underlay.shared_underlay, routed_underlay.underlay
NEW = 22
REPLACED = 30


def sender_of(ways: RoutingHarness, secret: bytes) -> int:
    """Returns the host id that the XDP program reports for a path probe from the peer's address."""
    ways.host.packet_events()
    cookie = tunnel_cookie(secret, packed16(PEER), packed16(OWN_ADDRESS))
    outer = Ether(dst=OWN_MAC.hex(":"), src=PEER_MAC) / IP(src=str(PEER), dst=str(OWN_ADDRESS))
    probe = UDP(sport=40000, dport=TUNNEL_PORT) / path_payload(cookie, 1300, 1600, 4)
    ways.host.run(bytes(outer / probe))
    (event,) = ways.host.packet_events()
    return int(event.host)


def replaced(ways: RoutingHarness) -> None:
    ways.host.plane.owners.activate(NEW)
    ways.add(HOST, PEER)
    ways.underlay.inside.run(ways.routing.mark_dead, HOST)
    ways.add(NEW, PEER)


def rotate_keys(ways: RoutingHarness) -> None:
    ways.underlay.inside.run(ways.routing.change_secrets, [SECRETS[1], OLDER_SECRET])


def test_key_rotation_does_not_bring_the_dead_host_back(underlay: Underlay) -> None:
    with new_routing(underlay) as ways:
        replaced(ways)
        rotate_keys(ways)
        assert sender_of(ways, SECRETS[1]) == NEW
        ways.add(HOST, FAR_PEER)  # Another machine gets the free id.
        assert sender_of(ways, SECRETS[1]) == NEW


def test_dead_host_mistaken_for_silent_leaves_the_address_to_the_new_host(
    underlay: Underlay,
) -> None:
    with new_routing(underlay) as ways:
        replaced(ways)
        # The machine's XDP program replied to a probe that was meant for the old id.
        ways.add(HOST, PEER)
        ways.add(NEW, PEER)
        ways.underlay.inside.run(ways.routing.mark_dead, HOST)
        assert sender_of(ways, SECRETS[0]) == NEW


def test_dead_hosts_are_evicted_from_a_full_peer_map(underlay: Underlay) -> None:
    hosts = routing.PEERS_MAX - REPLACED // 2
    with new_routing(underlay) as ways:
        ways.routing._try_refresh_peer = lambda _host: None  # type: ignore[method-assign]

        def live() -> None:
            for host in range(hosts):
                ways.routing.add(host, IPv4Address("10.9.0.0") + host, PEER_PORT)
            for host in range(REPLACED):
                ways.routing.mark_dead(host)
                ways.routing.add(hosts + host, IPv4Address("10.10.0.0") + host, PEER_PORT)

        underlay.inside.run(live)
        peers = ways.host.plane.maps.by_name["peers"]
        newest = IPv4Address("10.10.0.0") + REPLACED - 1
        assert peers.lookup(packed16(newest)) is not None
        # This host was the first to die.
        assert peers.lookup(packed16(IPv4Address("10.9.0.0"))) is None
