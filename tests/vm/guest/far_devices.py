# SPDX-License-Identifier: BSD-2-Clause
"""Sets up the kernel's own tunnel devices at the far end of a link, as a peer for each format.

Each inner address family is mapped to a device. GUE, FOU and IP-in-IP use IP devices (ipip, sit,
ip6tnl), and Geneve and VXLAN use Ethernet devices.
"""

from __future__ import annotations

import socket
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address
from typing import Final

from pyxdp_gossip.forward.encapsulation import inner_mac
from tests.golden.formats_world import flavoured_world, in_family
from tests.golden.world import OWN_MAC, PEER, PEERS, TUNNEL_PORT, mac, underlay
from tests.kernel.dataplane_fixture import DEVICE, OUTSIDE
from tests.kernel.namespaces import Namespace
from tests.kernel.wire import WAIT_S
from tests.model.formats import ETHERTYPES, Flavour
from tests.model.parser import NotReadableError, parse

ETH_P_ALL: Final = 3
PACKET_OUTGOING: Final = 4  # linux/if_packet.h
ETHERNET_BYTES: Final = 14
DEVICE_MTU: Final = 1600
OPTION: Final = "ff58:01:01000000"  # The class, type and first word of our Geneve option.


def packet_socket(namespace: Namespace, device: str) -> socket.socket:
    """Returns a packet socket that receives all frames of a device and sends through it."""

    def make() -> socket.socket:
        made = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ETH_P_ALL))
        made.bind((device, ETH_P_ALL))
        made.settimeout(WAIT_S)
        return made

    return namespace.run(make)


def received(link: socket.socket, *, timeout_s: float = WAIT_S) -> bytes:
    """Returns the next frame that the device received, skipping outgoing frames."""
    limit = time.monotonic() + timeout_s
    while True:
        link.settimeout(max(limit - time.monotonic(), 0.01))
        frame, address = link.recvfrom(1 << 16)
        if address[2] != PACKET_OUTGOING:
            return frame


@dataclass(frozen=True, slots=True)
class FarDevices:
    """The tunnel devices at the far end. `names` maps each inner address family to its device."""

    outside: Namespace
    flavour: Flavour
    names: dict[int, str]

    @property
    def ethernet(self) -> bool:
        """Whether the devices carry Ethernet frames rather than IP packets."""
        return self.flavour.name in ("geneve", "vxlan")

    @contextmanager
    def opened(self, family: int) -> Iterator[socket.socket]:
        """Yields a packet socket on the device for this address family."""
        with closing(packet_socket(self.outside, self.names[family])) as made:
            yield made

    def put(self, link: socket.socket, family: int, packet: bytes) -> None:
        """Sends a packet into the tunnel device, as the far end's stack would."""
        head = b""
        if self.ethernet:
            ends = (inner_mac(flavoured_world(self.flavour).address), inner_mac(peer(self.flavour)))
            head = b"".join(ends) + ETHERTYPES[family].to_bytes(2)
        link.sendto(head + packet, (self.names[family], ETHERTYPES[family]))

    def delivered(self, link: socket.socket, family: int) -> bytes:
        """Returns the next packet of this family that the device has decapsulated."""
        frame = received(link)
        if not self.ethernet:
            return frame
        own = inner_mac(flavoured_world(self.flavour).address)
        assert frame[:6] == inner_mac(peer(self.flavour))
        assert frame[6:ETHERNET_BYTES] == own + ETHERTYPES[family].to_bytes(2)
        return frame[ETHERNET_BYTES:]


def peer(flavour: Flavour) -> IPv4Address | IPv6Address:
    """Returns the underlay address of the far end."""
    return in_family(underlay(PEER), flavour.version)


def _underlay(inside: Namespace, outside: Namespace, flavour: Flavour) -> None:
    """Configures the addresses and permanent neighbour entries at both ends of the link."""
    own, prefix = flavoured_world(flavour).address, 24 if flavour.version == 4 else 64
    nodad = " nodad" if flavour.version == 6 else ""
    for namespace, device, address, hardware, other in (
        (inside, DEVICE, own, OWN_MAC, (peer(flavour), mac(PEER))),
        (outside, OUTSIDE, peer(flavour), mac(PEER), (own, OWN_MAC)),
    ):
        namespace.exec(f"sysctl -qw net.ipv6.conf.{device}.disable_ipv6=0")
        namespace.ip(f"link set {device} address {hardware.hex(':')} mtu 1700")
        namespace.ip(f"addr replace {address}/{prefix} dev {device}{nodad}")
        namespace.ip(
            f"neigh replace {other[0]} lladdr {other[1].hex(':')} nud permanent dev {device}"
        )


def _ip_devices(flavour: Flavour, encapsulation: str) -> dict[int, tuple[str, str]]:
    """Maps each inner address family to a device name and its arguments for `ip link add`."""
    ends = f"local {peer(flavour)} remote {flavoured_world(flavour).address}"
    how = (
        ""
        if encapsulation == "ipip"
        else f" encap {encapsulation} encap-sport auto encap-dport {TUNNEL_PORT}"
    )
    if flavour.version == 4:
        kinds = {4: "ipip", 6: "sit"}
        return {
            family: (f"far{family}", f"type {kind} {ends} ttl 64{how}")
            for family, kind in kinds.items()
        }
    how = f"{how} encap-csum" if how and flavour.checksum else how
    # "encaplimit none" omits the option of RFC 2473 that would sit between the two IP headers.
    both = ("far6", f"type ip6tnl {ends} mode any encaplimit none hoplimit 64{how}")
    return {4: both, 6: both}


def _ethernet_device(flavour: Flavour) -> tuple[str, str]:
    own = flavoured_world(flavour).address
    address = f"address {inner_mac(peer(flavour)).hex(':')}"
    zero = "" if flavour.checksum or flavour.version == 4 else "udp6zerocsumrx"
    if flavour.name == "geneve":
        return "far0", f"{address} type geneve external dstport {TUNNEL_PORT} {zero}"
    checks = "" if flavour.version == 4 else "noudp6zerocsumtx"
    return "far0", (
        f"{address} type vxlan id {flavour.vni} local {peer(flavour)} remote {own} "
        f"dstport {TUNNEL_PORT} nolearning dev {OUTSIDE} {checks} {zero}"
    )


def _write_the_option(outside: Namespace, device: str, flavour: Flavour) -> None:
    """Adds a tc action that sets the outer headers and our option on all outgoing Geneve frames."""
    own, cookie = flavoured_world(flavour).address, PEERS[underlay(PEER)].unicast[0]
    outside.exec(f"tc qdisc add dev {device} clsact")
    outside.exec(
        f"tc filter add dev {device} egress matchall action tunnel_key set "
        f"src_ip {peer(flavour)} dst_ip {own} id {flavour.vni} dst_port {TUNNEL_PORT} "
        f"ttl 64 csum geneve_opts {OPTION}{cookie.hex()}"
    )


@contextmanager
def far_devices(
    inside: Namespace, outside: Namespace, flavour: Flavour, encapsulation: str = ""
) -> Iterator[FarDevices]:
    """Creates the tunnel devices for a format, and removes them afterwards.

    Args:
        encapsulation: "gue", "fou" or "ipip" for IP devices. It defaults to the format's name.
    """
    encapsulation = encapsulation or flavour.name
    _underlay(inside, outside, flavour)
    six = "-6 " if flavour.version == 6 else ""
    if encapsulation in ("geneve", "vxlan"):
        made = dict.fromkeys((4, 6), _ethernet_device(flavour))
    else:
        made = _ip_devices(flavour, encapsulation)
    if encapsulation == "gue":
        outside.exec(f"ip {six}fou add port {TUNNEL_PORT} gue")
    names = {family: name for family, (name, _) in made.items()}
    try:
        for name, words in dict(made.values()).items():
            outside.ip(f"link add {name} {words}")
            outside.exec(f"sysctl -qw net.ipv6.conf.{name}.disable_ipv6=1")
            outside.ip(f"link set {name} mtu {DEVICE_MTU} up")
            if encapsulation == "geneve":
                _write_the_option(outside, name, flavour)
        yield FarDevices(outside, flavour, names)
    finally:
        for name in set(names.values()):
            with suppress(AssertionError):
                outside.ip(f"link del {name}")
        if encapsulation == "gue":
            outside.exec(f"ip {six}fou del port {TUNNEL_PORT}")
        outside.ip(f"addr del {peer(flavour)}/{24 if flavour.version == 4 else 64} dev {OUTSIDE}")


def to_service(frame: bytes, service: bytes) -> bool:
    """Returns whether a frame is addressed to `service`, unlike the kernel's own traffic."""
    try:
        return parse(frame).destination == service
    except NotReadableError:
        return False
