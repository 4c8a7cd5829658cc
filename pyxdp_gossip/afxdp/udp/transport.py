# SPDX-License-Identifier: BSD-2-Clause
"""Runs an asyncio `DatagramProtocol` on AF_XDP.

The event loop's own transport is the port's ordinary socket. It binds the address, receives what
the fast path passes to the stack, and buffers what the kernel does not accept at once. So names,
errors and flow control are those that the protocol knows from its loop.
"""

from __future__ import annotations

import asyncio
import errno
import os
import socket
import threading
import warnings
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from ipaddress import ip_address, ip_network
from typing import Any, Final, TypeVar

from pyxdp_gossip import netlink
from pyxdp_gossip._native.rings import UdpEndpoint
from pyxdp_gossip.afxdp.frame_filter import IpAddress, IpPrefix
from pyxdp_gossip.afxdp.udp.fast_path import fast_path_of
from pyxdp_gossip.afxdp.udp.port import Port
from pyxdp_gossip.afxdp.udp.stack_sockets import WILDCARDS
from pyxdp_gossip.afxdp.udp_socket import DATAGRAMS_PER_BURST
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.netlink.routes import default_interface
from pyxdp_gossip.netlink.table_routes import local_routes

Protocol = TypeVar("Protocol", bound=asyncio.BaseProtocol)

# The bytes that may wait above the high-water mark. Few datagram protocols heed `pause_writing`.
BUFFER_MARGIN: Final = 1 << 20
# The most datagrams that wait while the fast path is opened. A socket's buffer holds fewer.
EARLY_MAX: Final = 1024
RETRY_S: Final = 0.05  # The pause between attempts to send while the TX ring is stalled.


async def create_datagram_endpoint(
    protocol_factory: Callable[[], Protocol],
    local_addr: Any = None,
    remote_addr: Any = None,
    *,
    interface: str | None = None,
    queues: Iterable[int] | None = None,
    mode: str = "auto",
    frames: int | None = None,
    **options: Any,
) -> tuple[asyncio.DatagramTransport, Protocol]:
    """Works like `loop.create_datagram_endpoint()`, but serves the port through AF_XDP.

        transport, protocol = await xg.create_datagram_endpoint(Echo, local_addr=("::", 7))

    If a library creates its own endpoint, replace the loop's method before you call the library:

        asyncio.get_running_loop().create_datagram_endpoint = xg.create_datagram_endpoint

    Only a server gets AF_XDP. An endpoint that is connected, has no fixed port, or is bound to a
    loopback address is the loop's own. The host's firewall does not see what AF_XDP receives.

    Args:
        protocol_factory, local_addr, remote_addr, options: as in the loop's method.
        interface: where the clients' datagrams arrive. None selects the interface that has the
            address. For a wildcard, or a VIP on `lo`, it selects that of the default route.
        queues, mode, frames: as in `UdpSocket.open`. Processes that share a port by
            `reuse_port=True` must divide the queues among them.

    Returns:
        The transport and the protocol. `sendto()` queues its datagram until the end of the loop's
        iteration. If more than 1 MiB waits above the high-water mark, further datagrams are
        dropped, and `error_received()` gets ENOBUFS for each.

    Raises:
        OSError: the address cannot be bound.
        ValueError: an argument is out of range.
        HostError: `interface` does not exist, or `mode` is given and cannot be had. After any other
            obstacle to AF_XDP, there is a RuntimeWarning, and the ordinary socket serves alone.
    """
    loop = asyncio.get_running_loop()
    # The method comes from the class, because this function may have replaced that of the loop.
    create = partial(type(loop).create_datagram_endpoint, loop)
    if not _is_server(local_addr, remote_addr, options.get("sock")):
        return await create(protocol_factory, local_addr, remote_addr, **options)
    inner, relay = await create(Relay, local_addr, **options)
    try:
        sock = inner.get_extra_info("socket")
        sources = _sources_of(sock)
        port = await _in_thread(partial(_open, sock, sources, interface, queues, mode, frames))
        relay.transport = transport = XskTransport(inner, port, sources)
        protocol = protocol_factory()
        transport.set_protocol(protocol)
        protocol.connection_made(transport)
        relay.deliver_early(loop)
    except BaseException:
        (relay.transport or inner).abort()
        raise
    return transport, protocol


def _is_server(local_addr: Any, remote_addr: Any, sock: socket.socket | None) -> bool:
    if sock is not None and sock.family in (socket.AF_INET, socket.AF_INET6):
        try:
            remote_addr = sock.getpeername()
        except OSError:  # The socket is not connected.
            local_addr = sock.getsockname()
    is_ip = isinstance(local_addr, tuple) and len(local_addr) >= 2
    return remote_addr is None and is_ip and local_addr[1] not in (0, "0", None)


def _sources_of(sock: socket.socket) -> list[IpAddress]:
    """Returns a socket's local address for each IP version that it serves."""
    address = ip_address(sock.getsockname()[0].partition("%")[0])
    if address.version == 4:
        return [address]
    if address.is_unspecified and not sock.getsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY):
        return [address, WILDCARDS[4]]
    return [address.ipv4_mapped or address]


def _open(
    sock: socket.socket,
    sources: list[IpAddress],
    interface: str | None,
    queues: Iterable[int] | None,
    mode: str,
    frames: int | None,
) -> Port | None:
    """Opens the fast path of a bound socket. Returns None if no client could take that path."""
    if sources[0].is_loopback or sources[0].is_multicast or sources[0].is_link_local:
        return None
    number, interface = sock.getsockname()[1], interface or _interface_of(sources)
    if interface is None:
        obstacle = "no interface has its address or the default route; pass interface="
    elif queues is None and sock.getsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT):
        obstacle = "other sockets may share it (SO_REUSEPORT); give each its own queues="
    else:
        link = netlink.link(interface)
        try:
            with fast_path_of(link, queues, mode, frames) as path:
                return Port(link, number, _destinations(sources), path, None)
        except HostError as error:
            if mode != "auto":
                raise
            obstacle = str(error)
    warnings.warn(f"only an ordinary socket serves port {number}: {obstacle}", RuntimeWarning, 1)
    return None


def _interface_of(sources: list[IpAddress]) -> str | None:
    own = netlink.interface_with(sources[0])
    if own and own != "lo":
        return own
    return next(filter(None, (default_interface(one.version) for one in sources)), None)


def _destinations(sources: list[IpAddress]) -> list[IpPrefix]:
    """Returns the bound address, or all addresses of this host for a wildcard."""
    if not sources[0].is_unspecified:
        return [ip_network(sources[0])]
    versions = {one.version for one in sources}
    local = (one.prefix for one in local_routes() if not one.is_broadcast)
    return [
        one
        for one in local
        if one.version in versions and not (one.is_loopback or one.is_link_local)
    ]


async def _in_thread(open_port: Callable[[], Port | None]) -> Port | None:
    """Opens a port without blocking the loop: an agent takes up to a second to lend its queues.

    The thread is a new one, because those of the loop's executor may be in another namespace.
    """
    opened: Future[Port | None] = Future()
    opened.set_running_or_notify_cancel()

    def run() -> None:
        try:
            opened.set_result(open_port())
        except Exception as error:  # Every exception is passed to the caller.
            opened.set_exception(error)

    def discard(_: object) -> None:
        if not opened.exception() and (port := opened.result()):
            port.close()

    threading.Thread(target=run, name="xg-open").start()
    try:
        return await asyncio.wrap_future(opened)
    except asyncio.CancelledError:
        opened.add_done_callback(discard)
        raise


class Relay(asyncio.DatagramProtocol):
    """The protocol of the loop's own transport, which passes each call on to the user's protocol.

    Attributes:
        transport: the user's transport, or None while the fast path is being opened.
    """

    def __init__(self) -> None:
        self.transport: XskTransport | None = None
        self._early: list[tuple[bytes, Any]] = []

    def deliver_early(self, loop: asyncio.AbstractEventLoop) -> None:
        """Passes on the datagrams that arrived before the user's protocol existed."""
        early, self._early = self._early, []
        for data, addr in early:
            loop.call_soon(self.datagram_received, data, addr)

    def _call(self, method: str, *arguments: object) -> None:
        if self.transport and (protocol := self.transport.get_protocol()):
            getattr(protocol, method)(*arguments)

    def datagram_received(self, data: bytes, addr: Any) -> None:
        """Passes on a datagram that came through the stack."""
        if self.transport is None:
            if len(self._early) < EARLY_MAX:
                self._early.append((data, addr))
        elif not self.transport.is_closing():
            self._call("datagram_received", data, addr)

    def error_received(self, exc: Exception) -> None:
        """Passes on an error of the socket."""
        self._call("error_received", exc)

    def pause_writing(self) -> None:
        """Reports that the buffer is above its high-water mark."""
        self._call("pause_writing")

    def resume_writing(self) -> None:
        """Reports that the buffer is below its low-water mark."""
        self._call("resume_writing")

    def connection_lost(self, exc: Exception | None) -> None:
        """Closes the fast path too, in case an error has closed the socket."""
        if self.transport:
            self.transport._close_port()
        self._call("connection_lost", exc)


class XskTransport(asyncio.DatagramTransport):
    """Sends through AF_XDP where it can, and otherwise through the loop's own transport.

    Args:
        inner: the loop's own transport.
        port: the fast path, or None if there is none.
        sources: the local addresses of `inner`.
    """

    def __init__(self, inner: Any, port: Port | None, sources: Iterable[IpAddress]) -> None:
        super().__init__()
        self._inner, self._port = inner, port
        self._loop = asyncio.get_running_loop()
        self._protocol: Any = None
        self._is_flush_due = self._is_buffering = False
        self._endpoint: UdpEndpoint | None = None
        if port:
            is_ipv6 = inner.get_extra_info("socket").family == socket.AF_INET6
            self._endpoint = UdpEndpoint(port.native, is_ipv6, [one.packed for one in sources])
            self._loop.add_reader(port.fileno(), self._on_readable)

    def _on_readable(self) -> None:
        if endpoint := self._endpoint:
            was_due, self._is_flush_due = self._is_flush_due, True
            endpoint.receiver = self._protocol.datagram_received
            try:
                endpoint.deliver(DATAGRAMS_PER_BURST)
            finally:
                if not was_due:
                    self._flush()

    def sendto(self, data: Any, addr: Any = None) -> None:
        """Sends a datagram at the end of the loop's iteration, or sooner. It never blocks."""
        if self._is_buffering:  # The datagram must not overtake the buffered ones.
            self._is_buffering = bool(self._inner.get_write_buffer_size())
        try:
            is_queued = (
                self._endpoint and not self._is_buffering and self._endpoint.send(data, addr)
            )
        except OSError:  # The interface was removed. The stack may have another route.
            is_queued = False
        if not is_queued:
            self._send_through_stack(data, addr)
        elif not self._is_flush_due:
            self._is_flush_due = True
            self._loop.call_soon(self._flush)

    def _send_through_stack(self, data: Any, addr: Any) -> None:
        inner = self._inner
        if self._is_buffering and (
            inner.get_write_buffer_size() > inner.get_write_buffer_limits()[1] + BUFFER_MARGIN
        ):
            self._protocol.error_received(OSError(errno.ENOBUFS, os.strerror(errno.ENOBUFS)))
        else:
            inner.sendto(data, addr)
            self._is_buffering = bool(inner.get_write_buffer_size())

    def _flush(self) -> None:
        self._is_flush_due = False
        try:
            if self._port and not self._port.native.flush():
                self._is_flush_due = True
                self._loop.call_later(RETRY_S, self._flush)
        except OSError as error:
            self._protocol.error_received(error)

    def _close_port(self) -> None:
        self._stop_reading()
        port, self._port, self._endpoint = self._port, None, None
        if port:
            with suppress(OSError):  # The interface was removed.
                port.native.flush()
            port.close()

    def _stop_reading(self) -> None:
        if self._port and self._endpoint:
            self._endpoint.receiver = None
            self._loop.remove_reader(self._port.fileno())

    def close(self) -> None:
        """Sends the buffered datagrams, and then calls the protocol's `connection_lost`."""
        self._close_port()
        self._inner.close()

    def abort(self) -> None:
        """Discards the buffered datagrams, and calls the protocol's `connection_lost` soon."""
        self._close_port()
        self._inner.abort()

    def pause_reading(self) -> None:
        """Stops receiving, if the loop's own datagram transports can do that."""
        self._inner.pause_reading()
        self._stop_reading()

    def resume_reading(self) -> None:
        """Undoes `pause_reading`."""
        self._inner.resume_reading()
        if self._port:
            self._loop.add_reader(self._port.fileno(), self._on_readable)

    def is_closing(self) -> bool:
        """Returns whether the transport is closing or closed."""
        return bool(self._inner.is_closing())

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Returns "socket", "sockname" or "peername" of the ordinary socket."""
        return self._inner.get_extra_info(name, default)

    def get_protocol(self) -> Any:
        """Returns the protocol."""
        return self._protocol

    def set_protocol(self, protocol: Any) -> None:
        """Replaces the protocol, which gets the next datagram."""
        self._protocol = protocol
        if self._endpoint:
            self._endpoint.receiver = None

    def __getattr__(self, name: str) -> Any:
        """Returns the other methods of the loop's transport, such as `get_write_buffer_size`."""
        return getattr(self._inner, name)
