# SPDX-License-Identifier: BSD-2-Clause
"""Finds the listening sockets of a service with sock_diag."""

from __future__ import annotations

import errno
import socket
import struct
from collections.abc import Iterator
from ipaddress import ip_address
from typing import Final

from pyxdp_gossip.netlink.interfaces import Link
from pyxdp_gossip.netlink.sock_diag import NO_ADDRESS, RECORD, dump_request, slots_of
from pyxdp_gossip.netlink.socket import (
    NETLINK_SOCK_DIAG,
    NetlinkError,
    NetlinkSocket,
    host_error,
    no_module,
)
from pyxdp_gossip.session import Address, Service, unpacked16

TCP_CLOSE, TCP_LISTEN = 7, 10  # An unconnected UDP socket is in the state TCP_CLOSE.
BOUND_TO: Final = struct.Struct("=I")  # The field idiag_if, which follows the fields of RECORD.


class Listeners:
    """A snapshot of the listening sockets in this network namespace.

    The sockets of each protocol are read once, at the first query for that protocol.
    """

    def __init__(self) -> None:
        self._by_protocol: dict[str, set[tuple[int, bytes, bytes]]] = {}

    def serve(self, service: Service, device: int = 0) -> bool:
        """Returns whether a socket listens for a service, on its VIP or on the wildcard address.

        Args:
            device: If it is not 0, only sockets that are bound to this interface index count.

        Raises:
            HostError: The kernel has no inet_diag for the protocol, or rejected the request.
        """
        wildcard = (device, service.port.to_bytes(2), NO_ADDRESS)
        return wildcard in self._sockets(service) or self.are_bound_to_vip(service, device)

    def are_bound_to_vip(self, service: Service, device: int = 0) -> bool:
        """Like `serve`, but a socket on the wildcard address does not count."""
        endpoints = slots_of({(service.vip, service.port): 0})
        return not self._sockets(service).isdisjoint((device, *end) for end in endpoints)

    def _sockets(self, service: Service) -> set[tuple[int, bytes, bytes]]:
        if service.protocol not in self._by_protocol:
            self._by_protocol[service.protocol] = listening_sockets(service.protocol)
        return self._by_protocol[service.protocol]

    def are_hidden(self, service: Service, link: Link) -> bool:
        """Returns whether an interface's XDP program is unable to find the service's sockets.

        In a VRF, an XDP socket lookup only finds sockets that are bound to the interface itself,
        not those bound to the VRF device (bpf_xdp_skc_lookup_tcp() in net/core/filter.c, tested on
        Linux 7.3).
        """
        return bool(link.vrf) and service.protocol == "tcp" and not self.serve(service, link.index)


def listening_sockets(protocol: str) -> set[tuple[int, bytes, bytes]]:
    """Returns (device, port, address) for each listening socket of a protocol.

    The port and the address are in network order, and the address is padded to 16 bytes. Every
    socket is also listed with the device 0, which stands for any device.
    """
    return {
        (device, port, address)
        for _, bound_to, port, address in _dump(protocol)
        for device in (0, bound_to)
    }


def listener_devices(protocol: str) -> dict[tuple[Address, int], int]:
    """Maps each listener's address and port to the index of the device it is bound to, or 0."""
    found = {}
    for family, device, port, raw in _dump(protocol):
        address = ip_address(raw[:4]) if family == socket.AF_INET else unpacked16(raw)
        found[address, int.from_bytes(port)] = device
    return found


def _dump(protocol: str) -> Iterator[tuple[int, int, bytes, bytes]]:
    """Yields the family, device, port and address of each listening socket."""
    number = socket.IPPROTO_TCP if protocol == "tcp" else socket.IPPROTO_UDP
    states = 1 << (TCP_LISTEN if protocol == "tcp" else TCP_CLOSE)
    for family in (socket.AF_INET, socket.AF_INET6):
        try:
            with NetlinkSocket(NETLINK_SOCK_DIAG) as netlink:
                messages = netlink.dump_all(dump_request(family, number, states))
        except NetlinkError as error:
            what = f"read the {protocol} sockets (inet_diag)"
            if error.errno == errno.ENOENT:  # See inet_diag_lock_handler() in the kernel.
                raise no_module(what, f"{protocol}_diag") from error
            raise host_error(error, what) from error
        for message in messages:
            port, address = RECORD.unpack_from(message)
            (bound_to,) = BOUND_TO.unpack_from(message, RECORD.size)
            yield family, bound_to, port, address
