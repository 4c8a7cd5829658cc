# SPDX-License-Identifier: BSD-2-Clause
"""Tests our VXLAN format in both directions, with the kernel's VXLAN device as the oracle."""

from __future__ import annotations

from collections.abc import Callable
from ipaddress import ip_address
from typing import Any

import pytest
from scapy.packet import Raw

from pyxdp_gossip.forward.encapsulation import inner_mac
from pyxdp_gossip.forward.templates import HeaderTemplate
from tests.golden.formats import Flavour, flavoured_world, in_family
from tests.golden.packets import ethernet, ip, udp
from tests.golden.world import CLIENTS, OWN_MAC, PEER, PORT, VIPS, State, mac, underlay
from tests.kernel.cases import IPV4_SUFFICES, full
from tests.kernel.dataplane_fixture import DEVICE, host_under_test
from tests.kernel.namespaces import Namespace
from tests.kernel.plain_sockets import opened, raw
from tests.waiting import wait_for

VNI, VXLAN_PORT = 42, 4789
FLAVOURS = [
    Flavour("vxlan", 4, vni=VNI),
    Flavour("vxlan", 6, vni=VNI),
    Flavour("vxlan", 6, checksum=True, vni=VNI),
]
LENGTHS = (0, 1, 100, 1300)


class Tunnel:
    """Our host in one namespace, and a kernel VXLAN device in another."""

    def __init__(self, ours: Namespace, kernel: Namespace, flavour: Flavour) -> None:
        self.ours, self.kernel, self.flavour = ours, kernel, flavour
        self.own = flavoured_world(flavour).address
        self.peer = in_family(underlay(PEER), flavour.version)
        prefix = 24 if flavour.version == 4 else 64
        nodad = " nodad" if flavour.version == 6 else ""
        for namespace, device, address, hardware in (
            (ours, DEVICE, self.own, OWN_MAC), (kernel, "k0", self.peer, mac(PEER)),
        ):  # fmt: skip
            namespace.ip(f"link set {device} address {hardware.hex(':')} mtu 1700")
            namespace.exec(f"ethtool -K {device} tx off rx off tso off gso off gro off")
            namespace.ip(f"addr add {address}/{prefix} dev {device}{nodad}")
        # The receiver must explicitly accept zero UDP checksums over IPv6 (RFC 6935).
        checks = "udp6zerocsumtx udp6zerocsumrx" if flavour.version == 6 else ""
        if flavour.checksum:
            checks = "noudp6zerocsumtx noudp6zerocsumrx"
        kernel.ip(
            f"link add vx0 address {inner_mac(self.peer).hex(':')} type vxlan id {VNI} "
            f"local {self.peer} remote {self.own} dstport {VXLAN_PORT} dev k0 {checks}"
        )
        kernel.ip("link set vx0 mtu 1600 up")
        kernel.exec("ethtool -K vx0 tx off rx off")

    def set_addresses(self, addresses: dict[int, Any], others: dict[int, Any]) -> None:
        """Assigns `addresses` to the VXLAN device, and routes `others` through it."""
        target = inner_mac(self.own).hex(":")
        for version in (4, 6):
            nodad = " nodad" if version == 6 else ""
            length = addresses[version].max_prefixlen
            self.kernel.ip(f"addr add {addresses[version]}/{length} dev vx0{nodad}")
            self.kernel.ip(f"-{version} route add {others[version]} dev vx0")
            self.kernel.ip(f"neigh add {others[version]} lladdr {target} nud permanent dev vx0")

    def template(self) -> HeaderTemplate:
        """Returns the header template for packets from our host to the VXLAN device."""
        return HeaderTemplate.build(
            source=self.own, destination=self.peer, source_mac=OWN_MAC, destination_mac=mac(PEER),
            tunnel_port=VXLAN_PORT, cookie=bytes(8), mtu=1700, encapsulation="vxlan", vni=VNI,
            udp_checksum=self.flavour.checksum,
        )  # fmt: skip


@pytest.fixture(params=[*FLAVOURS[:2], full(FLAVOURS[2])], ids=["IPv4", "IPv6", "IPv6-checksum"])
def tunnel(
    request: pytest.FixtureRequest, netns: Callable[[str], Any], veth: Callable[..., None]
) -> Tunnel:
    ours, kernel = netns("o"), netns("k")
    veth(ours, DEVICE, kernel, "k0")
    return Tunnel(ours, kernel, request.param)


@pytest.mark.parametrize("family", [4, 6])
def test_kernel_vxlan_decapsulates_our_packets(tunnel: Tunnel, family: int) -> None:
    tunnel.set_addresses(VIPS, CLIENTS)
    receiver = tunnel.kernel.run(opened, family, str(VIPS[family]), PORT)
    out = tunnel.ours.run(raw, DEVICE)
    with receiver, out:
        for length in LENGTHS:
            payload = bytes(length)
            frame = bytes(ethernet() / ip(family) / udp(State.OTHER) / Raw(payload))
            out.send(tunnel.template().apply(frame))
            data, source = receiver.recvfrom(2048)
            assert data == payload
            assert ip_address(source[0]) == CLIENTS[family]
            assert source[1] == State.OTHER.client_port


@IPV4_SUFFICES
def test_kernel_vxlan_packets_are_decapsulated(tunnel: Tunnel, family: int) -> None:
    """The kernel acts as the peer: its inner packets go from the client to one of our VIPs."""
    world = flavoured_world(tunnel.flavour)
    tunnel.set_addresses(CLIENTS, VIPS)
    for version, nodad in ((4, ""), (6, " nodad")):
        length = VIPS[version].max_prefixlen
        tunnel.ours.ip(f"addr add {VIPS[version]}/{length} dev {DEVICE}{nodad}")
    changes = {"tunnel_port": VXLAN_PORT, "mode": "native"}
    with host_under_test(tunnel.ours, world, **changes) as host:
        tunnel.ours.run(host.plane.attach_packets)
        receiver = tunnel.ours.run(opened, family, str(VIPS[family]), PORT)
        sender = tunnel.kernel.run(opened, family, str(CLIENTS[family]), State.OTHER.client_port)
        with receiver, sender:
            for length in LENGTHS:
                sender.sendto(bytes(length), (str(VIPS[family]), PORT))
                data, source = receiver.recvfrom(2048)
                assert data == bytes(length)
                assert ip_address(source[0]) == CLIENTS[family]

        def counted() -> bool:
            return host.plane.reports.statistics().counters["delivered_udp"] == len(LENGTHS)

        wait_for(counted, "all are counted")
