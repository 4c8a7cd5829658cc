# SPDX-License-Identifier: BSD-2-Clause
"""Sets up a host with a peer and a gateway on a switch, and observes how it routes packets."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from ipaddress import IPv4Address
from typing import Any

import pytest
from scapy.layers.l2 import Ether
from scapy.packet import Raw

from pyxdp_gossip.addresses import packed16
from pyxdp_gossip.agent.network.routing import Routing
from pyxdp_gossip.forward.cookie import tunnel_cookie
from tests.golden.packets import ethernet, ip, signed, tcp
from tests.golden.tunnel import HOP_MARK, flooded, tunnelled
from tests.golden.world import CLIENTS, FLOOD_GROUP, OWN_ADDRESS, OWN_MAC, VIPS, State
from tests.kernel.dataplane_fixture import DEVICE, HostUnderTest, host_under_test, own_namespaces
from tests.kernel.namespaces import Namespace
from tests.kernel.namespaces import connect as link_up
from tests.model.data_path import Entry
from tests.waiting import wait_for

HOST, FAR_HOST = 20, 21
PEER, FAR_PEER = IPv4Address("10.8.0.30"), IPv4Address("10.99.0.9")
GATEWAY = IPv4Address("10.8.0.40")
PEER_MAC, GATEWAY_MAC = "02:00:00:00:01:30", "02:00:00:00:01:40"
PEER_PORT = 6080
CLIENT_PORTS = {HOST: 52020, FAR_HOST: 52021}
SECRETS = [b"\x11" * 32, b"\x22" * 32]
TCP_SLOT = 0
OLDER_SECRET = b"\x33" * 32


class Underlay:
    """The host under test on a switch, with a peer and a gateway beside it."""

    def __init__(self, netns: Callable[[str], Namespace]) -> None:
        self.inside, self.switch = netns("h"), netns("s")
        self.peer, self.gateway = netns("p"), netns("g")
        self.switch.ip("link add br0 type bridge mcast_snooping 0")
        self.switch.ip("link set br0 up")
        self._plug(self.inside, DEVICE, OWN_MAC.hex(":"), OWN_ADDRESS)
        self._plug(self.peer, "p0", PEER_MAC, PEER)
        self._plug(self.gateway, "g0", GATEWAY_MAC, GATEWAY)
        self.inside.ip(f"addr add {VIPS[4]}/32 dev {DEVICE}")
        self.inside.ip(f"route add {FAR_PEER} via {GATEWAY}")
        self._routes = self._shown_routes()

    def _plug(self, namespace: Namespace, device: str, mac: str, address: IPv4Address) -> None:
        port = f"to-{device}"
        link_up(namespace, device, self.switch, port)
        self.switch.ip(f"link set {port} master br0 mtu 1600")
        namespace.ip(f"link set {device} address {mac} mtu 1600")
        namespace.exec(f"sysctl -qw net.ipv4.conf.{device}.arp_notify=1")
        namespace.ip(f"addr add {address}/24 dev {device}")

    def _shown_routes(self) -> set[str]:
        return set(self.inside.ip("route show").splitlines())

    def restore(self) -> None:
        """Restores the links and routes to their state before a test."""
        for namespace, device, mac in (
            (self.inside, DEVICE, OWN_MAC.hex(":")), (self.peer, "p0", PEER_MAC),
        ):  # fmt: skip
            namespace.ip(f"link set {device} address {mac} mtu 1600 up")
        for route in self._shown_routes() - self._routes:
            self.inside.ip(f"route del {route}")
        for route in self._routes - self._shown_routes():
            self.inside.ip(f"route add {route}")
        self.inside.ip(f"neigh flush dev {DEVICE}")

    def is_kept(self, address: IPv4Address) -> bool:
        """Returns whether the kernel keeps the neighbour resolved as a managed entry."""
        shown = self.inside.ip(f"neigh show to {address} dev {DEVICE}")
        return "managed" in shown.split()


class RoutingHarness:
    """A Routing object on a real data path, with helpers that send packets to observe it."""

    def __init__(
        self, underlay: Underlay, host: HostUnderTest, secrets: list[bytes] = SECRETS
    ) -> None:
        self.underlay, self.host = underlay, host
        self.routing = Routing(host.plane, OWN_ADDRESS, secrets)
        for number, port in CLIENT_PORTS.items():
            host.plane.owners.activate(number)
            host.put(CLIENTS[4], port, TCP_SLOT, Entry(number))
        self.refresh()

    def add(self, number: int, address: IPv4Address, port: int = PEER_PORT) -> None:
        self.underlay.inside.run(self.routing.add, number, address, port)

    def remove(self, number: int) -> None:
        self.underlay.inside.run(self.routing.remove, number)

    def refresh(self) -> None:
        self.underlay.inside.run(self.routing.refresh)

    def is_complete(self) -> bool:
        """Refreshes the routing as the agent does, and returns whether all paths are resolved."""
        self.refresh()
        return self.routing.complete

    def stray(self, number: int = HOST, inner_len: int = 100) -> Any:
        """Runs a stray of this host's session through the program, and returns the verdict."""
        transport = signed(State.OTHER, sport=CLIENT_PORTS[number])
        frame = bytes(ethernet() / ip(4) / transport / Raw(bytes(inner_len - 60)))
        return self.host.run(frame)

    def miss(self) -> Any:
        """Runs a segment of an unknown session through the program, and returns the verdict."""
        return self.host.run(bytes(ethernet() / ip(4) / tcp(State.ABSENT, "A")))

    def sent(self, number: int = HOST) -> Any:
        """Returns a stray as it is sent to its owner, or None if it is not forwarded."""
        verdict = self.stray(number)
        return Ether(verdict.frame) if verdict.ending == "stray_forwarded" else None

    def next_hop(self, number: int = HOST) -> str | None:
        """Returns the MAC that a stray is sent to, or None if it is flooded for lack of a path."""
        outer = self.sent(number)
        return None if outer is None else str(outer.dst)

    def wait_for_next_hop(self, mac: str | None, number: int = HOST) -> None:
        """Refreshes as the agent does, until strays go to this MAC address."""

        def is_there() -> bool:
            self.refresh()
            return self.next_hop(number) == mac

        wait_for(is_there, f"strays to {mac}")

    def arrived(self, *, secret: bytes = SECRETS[0], source: IPv4Address = PEER) -> Any:
        """Returns the verdict of a SYN that a peer returns through the tunnel."""
        cookie = tunnel_cookie(secret, packed16(source), packed16(OWN_ADDRESS))
        syn = ip(4) / tcp(State.OWN, "S")
        return self.host.run(tunnelled(syn, cookie=cookie, source=source, mark=HOP_MARK))

    def arrived_flood(self, secret: bytes = SECRETS[0]) -> str:
        """Returns the name of the verdict for a flood from the peer."""
        cookie = tunnel_cookie(secret, packed16(PEER), packed16(FLOOD_GROUP))
        frame = flooded(ip(4) / tcp(State.OWN, "A"), cookie=cookie, source=PEER)
        return str(self.host.run(frame).ending)


@pytest.fixture(scope="module")
def shared_underlay() -> Iterator[Underlay]:
    with own_namespaces() as make:
        yield Underlay(make)


@pytest.fixture
def underlay(shared_underlay: Underlay) -> Iterator[Underlay]:
    """Yields the shared underlay, and restores it after the test."""
    yield shared_underlay
    shared_underlay.restore()


@contextmanager
def new_routing(underlay: Underlay, **changes: Any) -> Iterator[RoutingHarness]:
    """Yields routing on a new data path. `changes` override fields of DataplaneSettings."""
    with host_under_test(underlay.inside, **changes) as host:
        yield RoutingHarness(underlay, host)
