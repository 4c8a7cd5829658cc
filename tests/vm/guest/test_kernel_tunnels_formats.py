# SPDX-License-Identifier: BSD-2-Clause
"""Tests each tunnel format against the kernel's tunnel devices, for all pairs of families.

The peer's kernel decapsulates what the loop encapsulated, and the XDP program decapsulates what the
peer's kernel encapsulated. The inner packet must be unchanged, byte for byte.
"""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import closing

import pytest

from pyxdp_gossip.forward.stats import VERDICTS
from tests.golden.formats_world import flavoured_world
from tests.golden.world import OWN_MAC, PEER, VIPS, mac, mapped
from tests.kernel.dataplane_fixture import DEVICE, OUTSIDE, HostUnderTest, host_under_test
from tests.kernel.earlier_connections import earlier_connections
from tests.kernel.xsk_link import until
from tests.model.formats import ETHERTYPES, FLAVOURS, Flavour, has_checksum
from tests.model.parser import parse
from tests.vm.guest.far_devices import (
    ETHERNET_BYTES,
    FarDevices,
    far_devices,
    packet_socket,
    received,
    to_service,
)
from tests.vm.guest.host_link import Ends
from tests.vm.rows import Row, openings, rows_of

Tunnel = tuple[HostUnderTest, FarDevices]


def name_of(flavour: Flavour) -> str:
    """Returns the pytest id of a flavour."""
    return f"{flavour.name}-IPv{flavour.version}" + ("-checksum" if flavour.checksum else "")


@pytest.fixture(scope="module", params=FLAVOURS, ids=name_of)
def flavour(request: pytest.FixtureRequest) -> Flavour:
    """Returns each tunnel format over IPv4 and over IPv6."""
    chosen: Flavour = request.param
    return chosen


@pytest.fixture(scope="module")
def host(host_link: Ends, flavour: Flavour) -> Iterator[HostUnderTest]:
    """Yields a data path that uses the tunnel format, with its AF_XDP loop."""
    inside, outside = host_link
    for namespace, device in ((inside, DEVICE), (outside, OUTSIDE)):
        namespace.exec(f"sysctl -qw net.ipv6.conf.{device}.disable_ipv6=0")
        namespace.ip(f"link set {device} mtu 1700")
    world = flavoured_world(flavour)
    with host_under_test(inside, world, plane="xsk", mode="copy") as made:
        inside.run(made.plane.attach_packets)
        yield made


@pytest.fixture
def tunnel(host: HostUnderTest, host_link: Ends, flavour: Flavour) -> Iterator[Tunnel]:
    """Yields the host, and the kernel's tunnel devices for the format at the link's other end."""
    with far_devices(*host_link, flavour) as devices:
        yield host, devices


def strays(flavour: Flavour, family: int) -> list[Row]:
    """Returns the golden strays that are forwarded to PEER without an outer VLAN tag.

    A kernel's device that requires checksums over IPv6 refuses a stray that is sent without.
    """
    return [
        row
        for row in rows_of(flavour)
        if row.ending == "stray_forwarded"
        and row.output[:6] == mac(PEER)
        and int.from_bytes(row.output[12:14]) == ETHERTYPES[flavour.version]
        and parse(row.frame).family == family
        and (has_checksum(inner(row), parse(row.frame)) or not flavour.checksum)
    ]


def inner(row: Row) -> bytes:
    """Returns the IP packet of the frame that arrives at the host."""
    packet = parse(row.frame)
    return row.frame[packet.l3 : packet.l3 + packet.length]


@pytest.mark.parametrize("family", [4, 6])
def test_kernel_tunnel_decapsulates_forwarded_strays(
    tunnel: Tunnel, flavour: Flavour, family: int
) -> None:
    _, devices = tunnel
    rows = strays(flavour, family)
    assert len(rows) > 3
    with (
        closing(packet_socket(devices.outside, OUTSIDE)) as sender,
        devices.opened(family) as receiver,
    ):
        for row in rows:
            sender.send(row.frame)
            assert devices.delivered(receiver, family) == inner(row), row.description


@pytest.mark.parametrize("family", [4, 6])
def test_kernel_verifies_the_derived_udp_checksum(
    tunnel: Tunnel, flavour: Flavour, family: int
) -> None:
    """A packet over IPv6 whose UDP checksum has one wrong bit is not delivered."""
    if not flavour.checksum:
        assert all(row.output[60:62] == bytes(2) for row in _over_udp6(flavour, family))
        return
    host, devices = tunnel
    wrong, right = strays(flavour, family)[:2]
    frame = bytearray(wrong.output)
    frame[60] ^= 1  # The UDP checksum follows Ethernet, IPv6 and 6 bytes of UDP.
    with (
        closing(packet_socket(host.namespace, DEVICE)) as sender,
        devices.opened(family) as receiver,
    ):
        sender.send(frame)
        sender.send(right.output)
        assert devices.delivered(receiver, family) == inner(right)


def _over_udp6(flavour: Flavour, family: int) -> list[Row]:
    has_udp = flavour.version == 6 and flavour.name != "ipip"
    return strays(flavour, family) if has_udp else []


def refused_here(flavour: Flavour) -> bool:
    """Returns whether the host refuses the kernel's packets: its GUE cannot write our cookie."""
    return flavour.name == "gue"


@pytest.mark.parametrize("family", [4, 6])
def test_xdp_program_decapsulates_packets_from_the_kernels_tunnel(
    tunnel: Tunnel, flavour: Flavour, family: int
) -> None:
    """GUE is the exception: the kernel writes no cookie, so all of its packets are refused."""
    host, devices = tunnel
    packets = openings(family)
    before = host.plane.reports.statistics()
    with (
        earlier_connections(host.namespace),
        closing(packet_socket(host.namespace, DEVICE)) as stack,
        devices.opened(family) as sender,
    ):
        for packet in packets:
            devices.put(sender, family, packet)
            if not refused_here(flavour):
                assert next_of(stack, family)[ETHERNET_BYTES:] == packet
        until(lambda: sum(verdicts_since(host, before).values()) >= len(packets))
        if refused_here(flavour):
            assert nothing_of(stack, family)
    half = len(packets) // 2
    delivered = {"delivered_syn": half, "delivered_udp": half}
    refused = {"tunnel_bad_cookie": len(packets)}
    assert verdicts_since(host, before) == (refused if refused_here(flavour) else delivered)


def verdicts_since(host: HostUnderTest, before: object) -> dict[str, int]:
    """Returns how many tunnel packets got each verdict since the statistics `before`."""
    risen = host.plane.reports.statistics().since(before)  # type: ignore[arg-type]
    names = (
        verdict
        for verdict in VERDICTS
        if verdict.startswith(("tunnel", "delivered", "misdirected"))
    )
    return {name: risen[name] for name in names if risen[name]}


def next_of(stack: socket.socket, family: int) -> bytes:
    """Returns the next frame to the service that the host's stack received."""
    while True:
        frame = received(stack)
        if to_service(frame, mapped(VIPS[family])):
            assert frame[:6] == OWN_MAC
            return frame


def nothing_of(stack: socket.socket, family: int) -> bool:
    """Returns whether none of the frames that the host's stack received is to the service."""
    while True:
        try:
            frame = received(stack, timeout_s=0)
        except TimeoutError:
            return True
        if to_service(frame, mapped(VIPS[family])):
            return False


@pytest.mark.parametrize("version", [4, 6])
def test_kernel_fou_packets_are_refused(host_link: Ends, version: int) -> None:
    """FOU has no header after UDP, so it matches none of our formats."""
    flavour = Flavour("gue", version, checksum=version == 6)
    inside, _ = host_link
    with (
        far_devices(*host_link, flavour, "fou") as devices,
        host_under_test(inside, flavoured_world(flavour), plane="xdp", mode="native") as host,
        closing(packet_socket(inside, DEVICE)) as stack,
    ):
        inside.run(host.plane.attach_packets)
        for family in (4, 6):
            packets = openings(family)
            before = host.plane.reports.statistics()
            with devices.opened(family) as sender:
                for packet in packets:
                    devices.put(sender, family, packet)
                count = len(packets)
                until(lambda: sum(verdicts_since(host, before).values()) >= count)  # noqa: B023
            assert verdicts_since(host, before) == {"tunnel_bad_cookie": len(packets)}
            assert nothing_of(stack, family)
