# SPDX-License-Identifier: BSD-2-Clause
"""Checks a proxy once by connecting to it from this host, with TCP, HTTP or HTTPS."""

from __future__ import annotations

import asyncio
import os
import socket
import ssl
import struct
from collections.abc import Callable, Coroutine
from typing import Final

from pyxdp_gossip.addresses import Address, format_endpoint
from pyxdp_gossip.config.announce import HTTP_PORTS, Target
from pyxdp_gossip.errors import SHORTAGES
from pyxdp_gossip.linux.netlink.vrf import bind_to_vrf

NO_HTTP: Final = "the response is not HTTP; the port may expect the PROXY protocol, TLS or HTTP/2"
REFUSED: Final = "connection refused"
HEALTHY_STATUSES: Final = range(200, 400)
TIMEOUT_STEPS: Final = 10
CLOSE_WITH_RESET, CLOSE_WITH_FIN = struct.pack("ii", 1, 0), struct.pack("ii", 0, 0)  # SO_LINGER

OnConnect = Callable[[tuple[str, int]], object]


async def run_check(
    target: Target,
    timeout_s: float,
    vrf: int,
    on_connect: OnConnect = lambda _: None,
    behind: tuple[Address, int] | None = None,
) -> str | None:
    """Runs one health check against the target.

    Args:
        timeout_s: The time limit for the whole check.
        vrf: The index of the VRF device that has the services, or 0 without a VRF.
        on_connect: Is called with the local address and port of a connection that the proxy sees.
        behind: The address and port to connect to instead, because DNAT sends the clients there.

    Returns:
        A description of the failure, "" if the check passed, or None if it could not be run.
    """
    address, port = behind or (target.address, target.port)
    label = f"{target} (DNAT to {format_endpoint(address, port)})" if behind else str(target)
    try:
        sock = _socket(target, vrf)
    except OSError:  # This process is out of descriptors or memory. The proxy is not at fault.
        return None
    try:
        failure = await _within(timeout_s, _probe(target, sock, (str(address), port), on_connect))
        return failure and f"{label}: {failure}"
    except TimeoutError:
        return f"{label}: no response within {timeout_s:g} s"
    except ConnectionRefusedError:
        return f"{label}: {REFUSED}"
    except ssl.SSLError as error:
        return f"{label}: TLS error ({error.reason})"
    except OSError as error:
        if error.errno in SHORTAGES:
            return None
        return f"{label}: {os.strerror(error.errno) if error.errno else error}"
    except ValueError:  # The status line exceeds the reader's limit.
        return f"{label}: {NO_HTTP}"


async def _within(timeout_s: float, probe: Coroutine[None, None, str]) -> str:
    """Runs the probe with a time limit that does not include the agent's own delays.

    The time limit is divided into TIMEOUT_STEPS consecutive waits. If the agent gets no CPU for a
    while, that stall uses up only the current wait, and the probe still has the remaining waits.
    """
    task = asyncio.create_task(probe)
    try:
        for _ in range(TIMEOUT_STEPS):
            await asyncio.wait([task], timeout=timeout_s / TIMEOUT_STEPS)
            if task.done():
                return task.result()
        raise TimeoutError
    finally:
        task.cancel()


async def _probe(
    target: Target, sock: socket.socket, peer: tuple[str, int], on_connect: OnConnect
) -> str:
    with sock:
        loop = asyncio.get_running_loop()
        await loop.sock_connect(sock, peer)
        if target.scheme == "tcp":
            return ""
        on_connect(sock.getsockname()[:2])
        tls = _unverified_tls_context() if target.scheme == "https" else None
        # SNI cannot carry an IP address, so the ssl module omits it for a target without a name.
        name = (target.name or str(target.address)) if tls else None
        reader, writer = await asyncio.open_connection(sock=sock, ssl=tls, server_hostname=name)
        try:
            writer.write(_request(target))
            status = (await reader.readline()).split()
            if status and sock.fileno() >= 0:  # asyncio closes the socket after a TLS alert.
                # A proxy may log a reset as an error, so a check that has its reply sends a FIN.
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, CLOSE_WITH_FIN)
        finally:
            # Close the connection before the proxy does. If the proxy closed first, its socket
            # would enter TIME_WAIT, and the session would linger for a minute in all hosts' tables.
            # Despite its name, abort() only calls close() (asyncio/selector_events.py).
            writer.transport.abort()
    if len(status) < 2 or not status[0].startswith(b"HTTP/") or not status[1].isdigit():
        return NO_HTTP
    return "" if int(status[1]) in HEALTHY_STATUSES else f"status {int(status[1])}"


def _socket(target: Target, vrf: int) -> socket.socket:
    family = socket.AF_INET if target.address.version == 4 else socket.AF_INET6
    sock = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    try:
        bind_to_vrf(sock, 0 if target.address.is_loopback else vrf)
        if target.scheme == "tcp" or target.name:
            _set_ttl_one(sock)
        # After a FIN, a proxy that waits for its backend keeps the connection, and a drain would
        # wait for it. Each TCP check would also leave a socket in TIME_WAIT for a minute.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, CLOSE_WITH_RESET)
        if target.scheme == "tcp":
            # Delay the last ACK of the handshake until there is data to send. The reset then
            # comes first, so the proxy never accepts or logs the connection.
            # Source: Linux 6.1 to 7.3, tcp_rcv_synsent_state_process().
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 0)
    except OSError:
        sock.close()
        raise
    return sock


def _set_ttl_one(sock: socket.socket) -> None:
    """Sets the TTL to 1, so that no other host can reply if the VIP is missing on this host."""
    if sock.family == socket.AF_INET:
        sock.setsockopt(socket.IPPROTO_IP, socket.IP_TTL, 1)
    else:
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_UNICAST_HOPS, 1)


def _request(target: Target) -> bytes:
    host = format_endpoint(target.address, target.port)
    if target.name:
        is_default_port = target.port == HTTP_PORTS[target.scheme]
        host = target.name if is_default_port else f"{target.name}:{target.port}"
    return (
        f"GET {target.path} HTTP/1.1\r\nHost: {host}\r\nUser-Agent: pyxdp-gossip\r\n\r\n".encode()
    )


def _unverified_tls_context() -> ssl.SSLContext:
    """Returns a TLS context that accepts any certificate: the check only tests availability."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context
