# SPDX-License-Identifier: BSD-2-Clause
"""Binds the ordinary sockets that reserve a UDP port, and carry what the fast path does not."""

from __future__ import annotations

import errno
import socket
import weakref
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from ipaddress import IPv4Address, IPv6Address, ip_network
from typing import Final

from pyxdp_gossip.afxdp.frame_filter import IpAddress, IpPrefix
from pyxdp_gossip.errors import HostError, KernelError
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.bpf import failures
from pyxdp_gossip.linux.netlink.listeners import listener_devices
from pyxdp_gossip.linux.netlink.route_messages import family_of
from pyxdp_gossip.linux.netlink.socket_buffers import set_buffers
from pyxdp_gossip.linux.netlink.table_routes import local_routes
from pyxdp_gossip.linux.netlink.vrf import bind_to_device

# The most addresses of an IP version that get a socket each, which leaves the port of the host's
# other addresses to other servers. More addresses share a wildcard socket.
SOCKETS_MAX: Final = 256
# The datagrams for an unresolved neighbour count against the send buffer, with up to 208 KiB
# (unres_qlen_bytes). The kernel doubles this size, so it takes 20 dead neighbours to fill it.
SEND_BUFFER: Final = 2 << 20
IP_PKTINFO, IPV6_TRANSPARENT = 8, 75  # These are from linux/in.h and linux/in6.h.
# With IP_MULTICAST_ALL or IPV6_MULTICAST_ALL, a wildcard socket gets the groups of other sockets.
MULTICAST_ALL: Final = {4: (socket.IPPROTO_IP, 49), 6: (socket.IPPROTO_IPV6, 29)}
WILDCARDS: Final[dict[int, IpAddress]] = {4: IPv4Address(0), 6: IPv6Address(0)}
BIND_HINTS: Final = {
    errno.EADDRINUSE: "another socket has this port: `ss -lunp` shows its program",
    errno.EACCES: "this port needs CAP_NET_BIND_SERVICE",
    errno.EADDRNOTAVAIL: "this host does not have the address",
}


def broadcasts_of(link: netlink.Link) -> list[IpPrefix]:
    """Returns the broadcast addresses that reach an interface."""
    own = [
        route.prefix
        for route in local_routes()
        if route.is_broadcast and route.ifindex == link.index
    ]
    return [*own, ip_network("255.255.255.255")]


def other_local_prefixes(link: netlink.Link, own: Sequence[IpPrefix]) -> list[IpPrefix]:
    """Returns the host's addresses and local routes that an interface can receive, except `own`."""
    if link.vrf:  # The local table belongs to the default VRF.
        return []
    # The VIPs on `lo` come first, because SOCKETS_MAX may leave out the last addresses.
    routes = sorted(local_routes(), key=lambda route: route.ifindex)
    found = (route.prefix for route in routes if not route.is_broadcast)
    return [
        prefix
        for prefix in dict.fromkeys(found)
        if not (prefix.is_loopback or prefix.is_link_local or prefix.is_multicast or prefix in own)
    ]


class StackSockets:
    """The non-blocking sockets of one port.

    Args:
        prefixes: the unicast addresses to serve.
        broadcasts: the broadcast addresses to serve.
        others: the host's other addresses, if the port is for all local addresses. Each IP version
            then has a wildcard socket beside those of `prefixes`. If another socket prevents that,
            it has one for each of these addresses that is free.
        is_shared: whether other processes bind the same addresses, for the other queues.

    Attributes:
        sockets: all sockets.
        prefixes: the destinations whose datagrams AF_XDP may take.
        wildcards: the IP versions in which the sockets serve every other local address too.
        senders: the descriptors that send for IPv4 and for IPv6, or -1.
        refusal: the reason why the port could not be bound, or None. The sockets are then raw ones
            that only send, because AF_XDP can still receive.

    Raises:
        HostError: the kernel refused.
    """

    def __init__(
        self,
        link: netlink.Link,
        port: int,
        prefixes: Sequence[IpPrefix],
        broadcasts: Sequence[IpPrefix] = (),
        *,
        others: Sequence[IpPrefix] | None = None,
        is_shared: bool,
    ) -> None:
        self._link, self._port, self._is_shared = link, port, is_shared
        self._namespace = netlink.netns_cookie()
        self._by_address: dict[IpAddress, socket.socket] = {}
        self.sockets: list[socket.socket] = []
        self.refusal: KernelError | None = None
        if others and is_shared:
            others = _without_sockets(others, port, prefixes)
        self.prefixes = [*prefixes, *(others or ()), *broadcasts]
        self.wildcards: list[int] = []
        with ExitStack() as undo:
            undo.callback(self.close)
            four, six = _by_version(prefixes)
            try:
                if others is None:
                    self.senders = self._bind_all(four, broadcasts), self._bind_all(six, ())
                else:
                    other4, other6 = _by_version(others)
                    self.senders = (
                        self._bind_local(4, four, other4, broadcasts),
                        self._bind_local(6, six, other6, ()),
                    )
            except KernelError as error:
                if error.code not in (errno.EADDRINUSE, errno.EACCES) or not prefixes:
                    raise
                self.close()
                self.refusal, self.sockets, self._by_address, self.wildcards = error, [], {}, []
                self.prefixes = [*prefixes, *broadcasts]  # Another server may have `others`.
                try:
                    self.senders = self._open_raw(four), self._open_raw(six)
                except OSError:
                    raise error from None
            undo.pop_all()
        _all.add(self)

    def _bind_local(
        self, version: int, own: Sequence[IpPrefix], others: Sequence[IpPrefix],
        broadcasts: Sequence[IpPrefix],
    ) -> int:  # fmt: skip
        """Binds all local addresses of one IP version, and returns a descriptor to send with."""
        try:
            sender = self._bind(WILDCARDS[version])
        except KernelError as error:
            if error.code == errno.EAFNOSUPPORT:  # The kernel has no IPv6.
                return -1
            if error.code != errno.EADDRINUSE:
                raise
            # Another server has the port of some address, as systemd-resolved has 127.0.0.53:53.
            sender = self._bind_all(own, broadcasts)
            senders = [sender, *map(self._bind_if_free, others)]
            if (sender := next((fd for fd in senders if fd >= 0), -1)) < 0 and others:
                raise
        else:
            self.wildcards.append(version)
            # The uplinks share the wildcard socket, so it cannot keep their addresses apart.
            if len(own) <= SOCKETS_MAX:
                self._bind_all(own, ())
        return sender

    def _bind_if_free(self, prefix: IpPrefix) -> int:
        """Binds a prefix if it is free and fits, or leaves it to the host and returns -1."""
        count = len(self.sockets)
        used = sum(address.version == prefix.version for address in self._by_address)
        if used + prefix.num_addresses > SOCKETS_MAX:
            self.prefixes.remove(prefix)
            return -1
        try:
            return self._bind_all([prefix], ())
        except KernelError as error:
            if error.code != errno.EADDRINUSE:
                raise
        for sock in self.sockets[count:]:
            sock.close()
        del self.sockets[count:]
        self._by_address = {at: sock for at, sock in self._by_address.items() if sock.fileno() >= 0}
        self.prefixes.remove(prefix)
        return -1

    def _bind_all(self, prefixes: Sequence[IpPrefix], broadcasts: Sequence[IpPrefix]) -> int:
        """Binds the addresses of one IP version, and returns a descriptor to send with."""
        if not prefixes:
            return -1
        if sum(prefix.num_addresses for prefix in prefixes) > SOCKETS_MAX:
            return self._bind(WILDCARDS[prefixes[0].version])
        addresses = {address for prefix in prefixes for address in prefix}
        # A link-local socket is bound to its device, so it comes last.
        sender, *_ = map(self._bind, sorted(addresses, key=lambda address: address.is_link_local))
        for broadcast in broadcasts:
            self._bind(broadcast[0], self._link.index)
        return sender

    def _bind(self, address: IpAddress, device: int = 0) -> int:
        if address.version == 6 and address.is_link_local:
            device = self._link.index
        try:
            shared = None if device else self._on_other_uplink(address)
            self.sockets.append(shared.dup() if shared else self._open(address, device))
        except OSError as error:
            what = f"cannot bind UDP port {self._port} of {address}"
            raise failures.system_error(what, error.errno or errno.EINVAL, BIND_HINTS) from None
        self._by_address[address] = self.sockets[-1]
        return self.sockets[-1].fileno()

    def _open(self, address: IpAddress, device: int) -> socket.socket:
        with ExitStack() as undo:
            kind = socket.SOCK_DGRAM | socket.SOCK_NONBLOCK
            opened = undo.enter_context(socket.socket(family_of(address), kind))
            _set_options(opened)
            opened.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, self._is_shared)
            opened.setsockopt(*MULTICAST_ALL[address.version], 0)
            if device := device or self._link.vrf:
                bind_to_device(opened, device)
            with self._beside_wildcard(opened, WILDCARDS[address.version]):
                opened.bind((str(address), self._port))
            undo.pop_all()
        return opened

    @contextmanager
    def _beside_wildcard(self, opened: socket.socket, wildcard: IpAddress) -> Iterator[None]:
        """Lets a socket bind the port that a wildcard socket of this process has.

        Both need SO_REUSEPORT for that. If they kept it, other servers could bind the port too.
        """
        option = socket.SOL_SOCKET, socket.SO_REUSEPORT
        holder = self._by_address.get(wildcard) or self._on_other_uplink(wildcard)
        with ExitStack() as restore:
            for sock in (holder, opened) if holder else ():
                restore.callback(partial(sock.setsockopt, *option, sock.getsockopt(*option)))
                sock.setsockopt(*option, 1)
            yield

    def _open_raw(self, prefixes: Sequence[IpPrefix]) -> int:
        if not prefixes:
            return -1
        opened = socket.socket(family_of(prefixes[0][0]), socket.SOCK_RAW, socket.IPPROTO_UDP)
        self.sockets.append(opened)
        _set_options(opened)
        opened.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 0)  # It is never read.
        if self._link.vrf:
            bind_to_device(opened, self._link.vrf)
        return opened.fileno()

    def _on_other_uplink(self, address: IpAddress) -> socket.socket | None:
        """Returns the socket with which this process serves the same VIP on another interface."""
        own = self._namespace, self._link.vrf, self._port
        others = [
            other for other in _all if (other._namespace, other._link.vrf, other._port) == own
        ]
        serving = [other for other in others if address in other._by_address]
        if serving and all(other._link.index != self._link.index for other in serving):
            return serving[0]._by_address[address]
        return None

    def close(self) -> None:
        """Closes the sockets."""
        _all.discard(self)
        for sock in self.sockets:
            sock.close()


_all: weakref.WeakSet[StackSockets] = weakref.WeakSet()


def _without_sockets(
    others: Sequence[IpPrefix], port: int, own: Sequence[IpPrefix]
) -> list[IpPrefix]:
    """Returns the prefixes in which no socket has the port, except on an address of `own`.

    A bind with SO_REUSEPORT does not reveal a server that has this option too.
    """
    try:
        bound = {address for address, _ in listener_devices("udp", [port])}
    except HostError:  # The kernel lacks udp_diag, so its stack must choose the socket.
        return []
    bound -= {*WILDCARDS.values(), *(prefix[0] for prefix in own)}
    return [prefix for prefix in others if not any(address in prefix for address in bound)]


def _by_version(prefixes: Sequence[IpPrefix]) -> list[list[IpPrefix]]:
    return [[prefix for prefix in prefixes if prefix.version == version] for version in (4, 6)]


def report_destinations(opened: socket.socket) -> None:
    """Makes a socket report each datagram's destination and interface."""
    if opened.family == socket.AF_INET:
        opened.setsockopt(socket.IPPROTO_IP, IP_PKTINFO, 1)
    else:
        opened.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)


def _set_options(opened: socket.socket) -> None:
    report_destinations(opened)
    set_buffers(opened, send=SEND_BUFFER)
    if opened.family == socket.AF_INET:
        transparent = socket.IPPROTO_IP, socket.IP_TRANSPARENT
    else:
        if opened.type == socket.SOCK_DGRAM:
            opened.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        transparent = socket.IPPROTO_IPV6, IPV6_TRANSPARENT
    # The fast path also serves a VIP that no interface has. Without the privilege for this option
    # there is no fast path either.
    with suppress(PermissionError):
        opened.setsockopt(*transparent, 1)
