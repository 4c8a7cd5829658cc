# SPDX-License-Identifier: BSD-2-Clause
"""Finds the listening sockets of a service, and other sockets' addresses, with sock_diag."""

from __future__ import annotations

import errno
import socket
import struct
from collections.abc import Collection, Iterable, Iterator
from functools import cache, partial
from ipaddress import ip_address
from typing import Final

from pyxdp_gossip.addresses import Address, unpacked16
from pyxdp_gossip.linux.netlink.interfaces import Link, index_of
from pyxdp_gossip.linux.netlink.messages import values_of
from pyxdp_gossip.linux.netlink.nat_rules import dnat_scope
from pyxdp_gossip.linux.netlink.sock_diag import (
    NO_ADDRESS,
    RECORD,
    V4_MAPPED,
    dump_request,
    forms_of,
)
from pyxdp_gossip.linux.netlink.socket import (
    NETLINK_SOCK_DIAG,
    host_error,
    no_module,
    query_all,
)
from pyxdp_gossip.session import Service

TCP_CLOSE, TCP_LISTEN = 7, 10  # An unconnected UDP socket is in the state TCP_CLOSE.
TCP_ESTABLISHED: Final = 1
DIAG_LEN, SKV6ONLY = 88, 11  # The size of the headers, and INET_DIAG_SKV6ONLY.
SHUTDOWN, RCV_SHUTDOWN = 8, 1  # INET_DIAG_SHUTDOWN, and its bit for shutdown(SHUT_RD).
BOUND_TO: Final = struct.Struct("=I")  # The field idiag_if, which follows the fields of RECORD.
INODE: Final = struct.Struct("=84xI")  # The field idiag_inode, which ends the headers.
PEER_PORT: Final = struct.Struct("!22xH")  # The field idiag_dport.
WILDCARDS: Final = {4: V4_MAPPED + bytes(4), 6: NO_ADDRESS}

Endpoint = tuple[bytes, bytes]
"""A port and an address in network order. The address is padded to 16 bytes."""


class Listeners:
    """A snapshot of the listening sockets in this network namespace.

    The sockets of each protocol are read once, at the first query for that protocol.

    Args:
        ports: The ports of the services that will be queried. The kernel omits other sockets.
    """

    def __init__(self, ports: Iterable[int]) -> None:
        self._sockets = cache(partial(listening_sockets, ports=set(ports)))
        self._bound: dict[str, bool] = {}
        self._dnat_scope = cache(dnat_scope)

    def has_listener(self, service: Service) -> bool:
        """Returns whether a socket listens for a service, on its VIP or on the wildcard address.

        Raises:
            HostError: The kernel has no inet_diag for the protocol, or rejected the request.
        """
        return bool(self._devices(service, WILDCARDS[service.vip.version]))

    def are_bound_to_vip(self, service: Service) -> bool:
        """Like `has_listener`, but a socket on the wildcard address does not count."""
        return bool(self._devices(service))

    def has_bound(self, protocol: str) -> bool:
        """Returns whether any listener of a protocol is bound to a device."""
        if protocol not in self._bound:
            self._bound[protocol] = any(map(any, self._sockets(protocol).values()))
        return self._bound[protocol]

    def bound_elsewhere(self, service: Service, link: Link, uplinks: Collection[str]) -> int:
        """Returns the index of a device whose sockets miss the strays that arrive on `link`, or 0.

        A connection stays bound to the device of its SYN, so a listener on each of the `uplinks`
        does not help. If a NAT rule may concern the service, a listener on the wildcard address
        may be another program's, and so proves nothing.
        """
        devices = self._devices(service, WILDCARDS[service.vip.version])
        if not devices.isdisjoint((0, link.vrf)):
            return 0
        if link.index in devices:
            devices &= set(map(index_of, uplinks)) - {link.index}
        is_ours = devices and (
            self.are_bound_to_vip(service) or not self._dnat_scope().concerning(service)
        )
        return max(devices) if is_ours else 0  # The lowest index may be that of `lo`.

    def _devices(self, service: Service, *addresses: bytes) -> set[int]:
        """Returns the devices of the listeners on the VIP or on `addresses`; 0 means any device."""
        sockets, port = self._sockets(service.protocol), service.port.to_bytes(2)
        forms = *forms_of(service.vip), *addresses
        return {device for form in forms for device in sockets.get((port, form), ())}


def listening_sockets(protocol: str, ports: Collection[int]) -> dict[Endpoint, set[int]]:
    """Maps each endpoint on which sockets listen to the indexes of their devices."""
    found: dict[Endpoint, set[int]] = {}
    for family, device, port, address, _ in _dump(protocol, ports):
        is_any4 = family == socket.AF_INET and address == NO_ADDRESS
        found.setdefault((port, WILDCARDS[4] if is_any4 else address), set()).add(device)
    return found


def listener_devices(protocol: str, ports: Collection[int]) -> dict[tuple[Address, int], int]:
    """Maps each listener's address and port to the index of the device it is bound to, or 0."""
    return {
        (_address(family, raw), int.from_bytes(port)): device
        for family, device, port, raw, _ in _dump(protocol, ports)
    }


def listener_inodes(protocol: str) -> Iterator[tuple[Address, int, int]]:
    """Yields each listener's address, port and inode number.

    Sockets that are shut down for reading are omitted. HAProxy sends its log from such sockets.
    """
    for family, _, port, raw, inode in _dump(protocol, None, only_readable=True):
        yield _address(family, raw), int.from_bytes(port), inode


def connection_sources(port: int) -> set[Address]:
    """Returns the local address of each established TCP connection with `port` at either end."""
    served = {number for _, number, _ in listener_inodes("tcp")}
    found = set()
    for family in (socket.AF_INET, socket.AF_INET6):
        for message in _query(family, "tcp", TCP_ESTABLISHED, None):
            own_port, raw = RECORD.unpack_from(message)
            (peer_port,) = PEER_PORT.unpack_from(message)
            # A client of another server may have chosen `port` as its source port.
            if int.from_bytes(own_port) == port or (
                peer_port == port and int.from_bytes(own_port) not in served
            ):
                found.add(_address(family, raw))
    return found


def _query(
    family: int, protocol: str, state: int, ports: Collection[int] | None
) -> list[memoryview]:
    number = socket.IPPROTO_TCP if protocol == "tcp" else socket.IPPROTO_UDP
    try:
        return query_all(dump_request(family, number, 1 << state, ports), NETLINK_SOCK_DIAG)
    except OSError as error:
        what = f"read the {protocol} sockets (inet_diag)"
        if error.errno == errno.ENOENT:  # See inet_diag_lock_handler() in the kernel.
            raise no_module(what, f"{protocol}_diag") from error
        raise host_error(error, what) from error


def _address(family: int, raw: bytes) -> Address:
    return ip_address(raw[:4]) if family == socket.AF_INET else unpacked16(raw)


def _dump(
    protocol: str, ports: Collection[int] | None, *, only_readable: bool = False
) -> Iterator[tuple[int, int, bytes, bytes, int]]:
    """Yields each listener's family, device, port, address and inode, twice if it is dual-stack."""
    state = TCP_LISTEN if protocol == "tcp" else TCP_CLOSE
    for family in (socket.AF_INET, socket.AF_INET6):
        for message in _query(family, protocol, state, ports):
            port, address = RECORD.unpack_from(message)
            if ports is not None and int.from_bytes(port) not in ports:
                continue
            if only_readable and values_of(message, DIAG_LEN)[SHUTDOWN][0] & RCV_SHUTDOWN:
                continue
            (bound_to,) = BOUND_TO.unpack_from(message, RECORD.size)
            (inode,) = INODE.unpack_from(message)
            yield family, bound_to, port, address, inode
            if address == NO_ADDRESS and values_of(message, DIAG_LEN).get(SKV6ONLY) == b"\0":
                yield socket.AF_INET, bound_to, port, address, inode
