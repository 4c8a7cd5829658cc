# SPDX-License-Identifier: BSD-2-Clause
"""Owns the non-blocking UDP sockets for gossip, and the filter that wakes the agent for them."""

from __future__ import annotations

import contextlib
import mmap
import socket
import struct
import weakref
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass
from ipaddress import IPv6Address
from typing import Final

from pyxdp_gossip._native import READ_BATCH, DatagramReader, EventRing
from pyxdp_gossip.addresses import Address, format_endpoint
from pyxdp_gossip.agent.network.sockets import (
    TRANSIENT_ERRORS,
    advice_for,
    bind_local,
    send_datagram,
)
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.bpf.libbpf import BpfObject
from pyxdp_gossip.linux.descriptors.closing import Closing, closed_at_fork
from pyxdp_gossip.linux.netlink.socket_buffers import set_buffers
from pyxdp_gossip.linux.netlink.vrf import bind_to_device, bind_to_vrf

# The size of a socket's receive buffer, which the kernel doubles. If the agent stalls, the buffer
# holds one second of snapshots from 64 hosts. The unit is pages, because a driver with an XDP
# program may charge each datagram a whole page (`get_mergeable_buf_len()` of virtio_net).
RECEIVE_BUFFER_PAGES = 2048
# The size of a socket's send buffer, in bytes. It holds a burst of unicast gossip to each of 50
# hosts.
SEND_BUFFER = 8 << 20
HOPS = 1  # the TTL of multicast gossip, which keeps it within the broadcast domain
SO_RXQ_OVFL = 40  # include/uapi/asm-generic/socket.h; not in the socket module
SO_ATTACH_BPF = 50  # include/uapi/asm-generic/socket.h
IP_MULTICAST_ALL = 49  # include/uapi/linux/in.h
IPV6_MULTICAST_ALL = 29  # include/uapi/linux/in6.h
WAKEUP_PROGRAM: Final = "xg_gossip_call"
ZERO_COUNT: Final = bytes(8)


@dataclass(frozen=True, slots=True)
class SocketCounters:
    """The counters of the gossip sockets since they were opened."""

    sent: int = 0
    """Datagrams that the kernel accepted for sending."""
    send_failed: int = 0
    """Datagrams that the kernel refused: no route, no buffer, a firewall."""
    received: int = 0
    """Datagrams that the agent has read."""
    receive_failed: int = 0
    """Errors that the kernel reported instead of a datagram."""
    overflowed: int = 0
    """Datagrams that the kernel dropped because this agent did not read in time."""


class GossipSocket(Closing):
    """Sends and receives gossip, by multicast and by unicast on the same port.

    A datagram for all hosts is sent to the group, if there is one, and by unicast to each address
    that was passed to `set_destinations`. This class is a context manager, and is not thread-safe.

    Args:
        interface: the device on which the group is joined, and from which multicast is sent.
        address: this host's underlay address, to which peers reply. It must have the same address
            family as `group`.
        group: the multicast address, or None to neither send nor receive multicast.
        port: the UDP port for both multicast and unicast.

    Attributes:
        vrf: index of the interface's VRF device, or 0.
        multicast_sources: the sources of the multicast datagrams that `receive` last returned.

    Raises:
        HostError: a socket cannot be opened. The message names the socket and a remedy.
    """

    def __init__(self, interface: str, address: Address, group: Address | None, port: int) -> None:
        self._sent = self._send_failed = self._received = self._receive_failed = 0
        self._port = port
        self._address, self._group = address, group
        self.set_destinations(())
        self.multicast_sources: list[str] = []
        self._group_reader: DatagramReader | None = None
        self._sockets: list[socket.socket] = []
        self._readers: dict[int, DatagramReader] = {}
        _open_sockets.add(self)
        try:
            link = netlink.link(interface)
        except HostError:
            raise HostError(
                f"interface {interface!r} does not exist; `ip link` lists the interfaces"
            ) from None
        self.vrf, self._index = link.vrf, link.index
        try:
            self._unicast = self._open(address, port)
            if group is not None:
                self._set_multicast_out(self._unicast, link.index, address)
                self._multicast = self._open(group, port)
                self._group_reader = self._readers[self._multicast.fileno()]
                self._join(self._multicast, link.index, group)
        except OSError as error:
            self.close()
            where = format_endpoint(address, port)
            raise HostError(
                f"cannot open the gossip socket {where} on {interface}: {error.strerror}; "
                f"{advice_for(error)}"
            ) from None

    def _open(self, address: Address, port: int) -> socket.socket:
        family = socket.AF_INET if address.version == 4 else socket.AF_INET6
        opened = socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        self._sockets.append(opened)
        if address.is_multicast:
            # Several agents on one machine, as in a popbox or a test, may join the same group.
            opened.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            opened.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        set_buffers(opened, receive=RECEIVE_BUFFER_PAGES * mmap.PAGESIZE, send=SEND_BUFFER)
        opened.setsockopt(socket.SOL_SOCKET, SO_RXQ_OVFL, 1)
        bind_to_vrf(opened, self.vrf)
        if _is_link_scoped_group(address):
            bind_to_device(opened, self._index)
        bind_local(opened, address, port)
        self._readers[opened.fileno()] = DatagramReader(opened.fileno())
        return opened

    def _set_multicast_out(self, opened: socket.socket, index: int, address: Address) -> None:
        if address.version == 4:
            request = struct.pack("=4s4si", bytes(4), address.packed, index)
            opened.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, request)
            opened.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_TTL, HOPS)
            opened.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_LOOP, 0)
        else:
            level = socket.IPPROTO_IPV6
            opened.setsockopt(level, socket.IPV6_MULTICAST_IF, index)
            opened.setsockopt(level, socket.IPV6_MULTICAST_HOPS, HOPS)
            opened.setsockopt(level, socket.IPV6_MULTICAST_LOOP, 0)

    def _join(self, opened: socket.socket, index: int, group: Address) -> None:
        if group.version == 4:
            request = struct.pack("=4s4si", group.packed, bytes(4), index)
            opened.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, request)
            # Receive multicast only on the interface where this socket joined the group. By
            # default, Linux also delivers it from interfaces where other sockets have joined.
            opened.setsockopt(socket.IPPROTO_IP, IP_MULTICAST_ALL, 0)
        else:
            request = struct.pack("=16si", group.packed, index)
            opened.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_JOIN_GROUP, request)
            opened.setsockopt(socket.IPPROTO_IPV6, IPV6_MULTICAST_ALL, 0)

    def rejoin(self, interface: str) -> None:
        """Sends and receives multicast on an interface that was recreated under the same name.

        Raises:
            HostError: the interface is gone again, or does not support multicast.
        """
        index = netlink.link(interface).index
        try:
            if self._group is not None:
                self._set_multicast_out(self._unicast, index, self._address)
                self._leave(self._multicast, self._index, self._group)
                if _is_link_scoped_group(self._group):
                    bind_to_device(self._multicast, index)
                self._join(self._multicast, index, self._group)
            self._index = index
        except OSError as error:
            message = f"cannot use {interface} for gossip: {error.strerror}; {advice_for(error)}"
            raise HostError(message) from None

    def _leave(self, opened: socket.socket, index: int, group: Address) -> None:
        """Drops the socket's multicast membership on a deleted device.

        A socket keeps a membership after the device is deleted. The stale membership would count
        against the limit of 20 per socket. If a new device got the same index, the kernel would
        also treat the socket as already joined on that device.
        """
        with contextlib.suppress(OSError):  # An earlier attempt has already left the group.
            if group.version == 4:
                request = struct.pack("=4s4si", group.packed, bytes(4), index)
                opened.setsockopt(socket.IPPROTO_IP, socket.IP_DROP_MEMBERSHIP, request)
            else:
                request = struct.pack("=16si", group.packed, index)
                opened.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_LEAVE_GROUP, request)

    @property
    def filenos(self) -> tuple[int, ...]:
        """The descriptors to poll for incoming gossip."""
        return tuple(opened.fileno() for opened in self._sockets)

    @property
    def counters(self) -> SocketCounters:
        """A snapshot of the counters."""
        return SocketCounters(
            sent=self._sent,
            send_failed=self._send_failed,
            received=self._received,
            receive_failed=self._receive_failed,
            overflowed=sum(reader.overflows for reader in self._readers.values()),
        )

    def attach_filter(self, program_fd: int) -> None:
        """Attaches a BPF socket filter, which sees every incoming datagram.

        Raises:
            HostError: the kernel refused the filter.
        """
        for opened in self._sockets:
            try:
                opened.setsockopt(socket.SOL_SOCKET, SO_ATTACH_BPF, program_fd)
            except OSError as error:
                raise HostError(f"cannot filter the gossip socket: {error.strerror}") from None

    def set_destinations(self, addresses: Iterable[Address]) -> None:
        """Sets the addresses to which a datagram for all hosts is sent by unicast.

        Args:
            addresses: the addresses of the other hosts, which all listen on the same port.
        """
        hosts = sorted({str(address) for address in addresses if address != self._address})
        group = [str(self._group)] if self._group else []
        self._destinations = tuple((host, self._port) for host in (*group, *hosts))

    def send(self, destination: tuple[str, int] | None, data: bytes) -> None:
        """Sends one datagram, to all hosts if `destination` is None. It never blocks.

        A network error is counted instead of raised, and the gossip treats it as packet loss.
        """
        for target in self._destinations if destination is None else (destination,):
            if send_datagram(self._unicast, data, target) == 0:
                self._sent += 1
            else:
                self._send_failed += 1

    def receive(self, limit: int) -> list[tuple[bytes, tuple[str, int]]]:
        """Returns up to `limit` waiting datagrams, each with its source.

        The sockets take turns, so that a backlog of unicast replies delays no heartbeat.
        """
        received: list[tuple[bytes, tuple[str, int]]] = []
        self.multicast_sources = []
        readers = deque(self._readers.values())
        while readers and (batch := min(limit - len(received), READ_BATCH)) > 0:
            reader = readers.popleft()
            try:
                found = reader.read(batch)
            except OSError as error:
                if error.errno not in TRANSIENT_ERRORS:
                    raise
                self._receive_failed += 1
                continue
            received += found
            if reader is self._group_reader:
                self.multicast_sources += [source[0] for _, source in found]
            if len(found) == batch:
                readers.append(reader)
        self._received += len(received)
        return received

    def close(self) -> None:
        """Closes both sockets, which also leaves the group."""
        for opened in self._sockets:
            opened.close()
        self._sockets.clear()
        self._readers.clear()


def _is_link_scoped_group(address: Address) -> bool:
    """Returns whether `address` is a link-scoped IPv6 group, such as ff02::7.

    A socket for such a group must be bound to a device.
    """
    return isinstance(address, IPv6Address) and address.is_multicast and address.packed[1] & 15 < 3


class GossipWakeup(Closing):
    """A context manager that attaches the wake-up filter to the gossip sockets.

    The filter, csrc/bpf/gossip_wakeup.bpf.c, wakes the agent only for urgent gossip.

    Raises:
        HostError: the kernel refuses the program.
    """

    def __init__(self, gossip: GossipSocket) -> None:
        with contextlib.ExitStack() as stack:
            loaded = stack.enter_context(contextlib.closing(BpfObject("gossip_wakeup")))
            ring = loaded.maps["calls"]
            self._ring = EventRing(ring.fd, ring.max_entries)
            self._deferred_count = memoryview(loaded.maps["quiet"].memory())[: len(ZERO_COUNT)]
            self._fileno = ring.fd
            gossip.attach_filter(loaded.program_fd(WAKEUP_PROGRAM))
            self._stack = stack.pop_all()

    def close(self) -> None:
        """Closes the filter's program and maps."""
        self._stack.close()

    def fileno(self) -> int:
        """Returns a descriptor that is readable from a wake-up until the next `clear`."""
        return self._fileno

    def clear(self) -> None:
        """Clears the pending wake-ups. Call it just before reading the gossip sockets."""
        self._deferred_count[:] = ZERO_COUNT
        # The filter wakes the agent by reserving a ring record and then discarding it. A read skips
        # all discarded records, so one read empties the ring.
        self._ring.read(1)


# A forked child has no agent, and must not keep the port bound.
_open_sockets: weakref.WeakSet[GossipSocket] = closed_at_fork(GossipSocket.close)
