# SPDX-License-Identifier: BSD-2-Clause
"""Runs a data path in generic mode on a tap device, which receives packets as GRO leaves them.

The tap has no TX offloads, so the kernel segments what the host sends and completes its checksums.
This module avoids scapy, which the guests lack.
"""

from __future__ import annotations

import fcntl
import os
import select
import struct
from collections.abc import Iterator
from contextlib import contextmanager
from socket import IPPROTO_TCP, IPPROTO_UDP
from typing import Any, Final

from tests.golden.world import OWN_MAC, VIPS
from tests.kernel.dataplane_fixture import DEVICE, HostUnderTest, host_under_test, own_namespaces
from tests.model.data_path import World
from tests.model.formats import checksum
from tests.model.parser import parse
from tools import needs

TUNSETIFF: Final = 0x400454CA
TAP_WITH_HEADER: Final = 0x0002 | 0x1000 | 0x4000  # IFF_TAP, IFF_NO_PI and IFF_VNET_HDR
# struct virtio_net_hdr: flags, gso_type, hdr_len, gso_size, csum_start and csum_offset.
HEADER: Final = struct.Struct("=BBHHHH")
NEEDS_CSUM: Final = 1
GSO_TCP: Final = {4: 1, 6: 4}
GSO_UDP_L4: Final = 5  # A tap accepts this type from Linux 6.2.
CHECKSUM_AT: Final = {IPPROTO_TCP: 16, IPPROTO_UDP: 6}
DEVICE_MTU: Final = 1600


def with_partial_checksum(frame: bytes) -> bytes:
    """Returns the frame with only the sum of the pseudo-header in its checksum field."""
    packet = parse(frame)
    first, end = (12, 20) if packet.family == 4 else (8, 40)
    addresses = frame[packet.l3 + first : packet.l3 + end]
    length = len(frame) - packet.l4
    partial = checksum(addresses + struct.pack("!HH", packet.protocol, length)) ^ 0xFFFF
    at = packet.l4 + CHECKSUM_AT[packet.protocol]
    return frame[:at] + partial.to_bytes(2) + frame[at + 2 :]


def _gso_type(frame: bytes) -> int:
    packet = parse(frame)
    return GSO_UDP_L4 if packet.protocol == IPPROTO_UDP else GSO_TCP[packet.family]


def _offload_header(frame: bytes, segment_bytes: int) -> bytes:
    packet = parse(frame)
    checksum_at = CHECKSUM_AT[packet.protocol]
    return HEADER.pack(NEEDS_CSUM, _gso_type(frame), 0, segment_bytes, packet.l4, checksum_at)


class MergingDevice:
    """The far end of the tap. Each method returns the frames that the host sends in response.

    Attributes:
        risen: The counters that the last frame has raised.
    """

    def __init__(self, host: HostUnderTest, fd: int) -> None:
        self.host = host
        self.risen: dict[str, int] = {}
        self._fd = fd

    def send(self, frame: bytes, segment_bytes: int = 0) -> list[bytes]:
        """Sends a frame unchanged. With `segment_bytes` it is merged, as a hypervisor does it."""
        gso_type = _gso_type(frame) if segment_bytes else 0
        return self._exchange(HEADER.pack(0, gso_type, 0, segment_bytes, 0, 0) + frame)

    def send_merged(self, frame: bytes, segment_bytes: int) -> list[bytes]:
        """Sends a frame as GRO would have merged it from segments with this much data."""
        return self._exchange(_offload_header(frame, segment_bytes) + with_partial_checksum(frame))

    def send_unsummed(self, frame: bytes) -> list[bytes]:
        """Sends one segment whose checksum is left to the NIC, as a local guest sends it."""
        packet = parse(frame)
        header = HEADER.pack(NEEDS_CSUM, 0, 0, 0, packet.l4, CHECKSUM_AT[packet.protocol])
        return self._exchange(header + with_partial_checksum(frame))

    def send_listed(self, frame: bytes, segment_bytes: int) -> list[bytes]:
        """Sends a merged frame whose checksum field is left as it is, as with `rx-gro-list`."""
        return self._exchange(_offload_header(frame, segment_bytes) + frame)

    def _exchange(self, data: bytes) -> list[bytes]:
        self.host.forget_segments()
        before = self.host.plane.reports.statistics()
        os.write(self._fd, data)  # The kernel handles the frame before this call returns.
        after = self.host.plane.reports.statistics().since(before)
        self.risen = {name: count for name, count in after.items() if count}
        sent = []
        while select.select([self._fd], [], [], 0)[0]:
            sent.append(os.read(self._fd, 1 << 17)[HEADER.size :])
        return [frame for frame in sent if not _is_membership_report(frame)]


def _is_membership_report(frame: bytes) -> bool:
    """Returns whether the frame is one of the kernel's own IGMP or MLD reports."""
    return frame[:6].hex() in ("01005e000016", "333300000016")


def _open_tap() -> int:
    needs.require("tun")
    fd = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(fd, TUNSETIFF, struct.pack("16sH22x", DEVICE.encode(), TAP_WITH_HEADER))
    return fd


@contextmanager
def merging_device(world: World, **changes: Any) -> Iterator[MergingDevice]:
    """Yields the tap of an attached data path. The arguments are those of `host_under_test`."""
    with own_namespaces() as make:
        inside = make("h")
        fd = inside.run(_open_tap)
        try:
            # Without a qdisc and a link-local address, all frames are sent at once, and none later.
            inside.ip(f"link set {DEVICE} address {OWN_MAC.hex(':')} mtu {DEVICE_MTU}")
            inside.ip(f"link set {DEVICE} addrgenmode none")
            inside.exec(f"tc qdisc replace dev {DEVICE} root noqueue")
            inside.ip(f"link set {DEVICE} arp off up")
            inside.ip(f"addr add {VIPS[4]}/32 dev {DEVICE}")
            inside.ip(f"route add default dev {DEVICE}")
            with host_under_test(inside, world, mode="skb", **changes) as host:
                host.set_flood()
                inside.run(host.plane.attach_packets)
                yield MergingDevice(host, fd)
        finally:
            os.close(fd)
