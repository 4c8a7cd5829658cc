# SPDX-License-Identifier: BSD-2-Clause
"""Presents a UDP socket and its fast path as one asyncio transport."""

from __future__ import annotations

import asyncio
import errno
import os
import socket
import sys
import time
import warnings
import weakref
from collections import deque
from threading import get_ident
from typing import Any, Final

from pyxdp_gossip._native.rings import UdpEndpoint
from pyxdp_gossip.afxdp.udp.port import Port
from pyxdp_gossip.linux.netlink.ipsec import IpsecPolicies

DATAGRAMS_PER_TURN: Final = 32  # uvloop reads as many from each of its own sockets.
HIGH_WATER: Final = 64 << 10  # The default of asyncio and uvloop.
# The bytes that may wait above the high-water mark. Few datagram protocols heed `pause_writing`.
BUFFER_MARGIN: Final = 1 << 20
# Sending is retried by a timer, because a TX ring does not signal that its link has room again. The
# pause doubles while nothing is sent.
RETRY_MIN_S, RETRY_MAX_S = 0.001, 0.064
IPSEC_INTERVAL_S: Final = 1.0
IPSEC: Final = "the host has an IPsec policy, and AF_XDP would accept unprotected datagrams"

_by_descriptor: weakref.WeakValueDictionary[int, XskTransport] = weakref.WeakValueDictionary()


class XskTransport(asyncio.DatagramTransport, asyncio.Transport):
    """Owns a bound socket and its port.

    Like asyncio's own datagram transport, it is a `Transport` and has `_sock`, which programs use.
    """

    def __init__(self, sock: socket.socket, port: Port, protocol: Any) -> None:
        super().__init__({"socket": sock, "sockname": sock.getsockname(), "peername": None})
        sock.setblocking(False)
        self._sock, self._port, self._protocol = sock, port, protocol
        self._loop = asyncio.get_running_loop()
        self._selector: Any = getattr(self._loop, "_selector", None)  # Only asyncio's loop has one.
        assert isinstance(port.native, UdpEndpoint)
        self._endpoint = port.native
        self._buffer: deque[tuple[bytes, Any]] = deque()
        self._buffered, self._retry_s = 0, RETRY_MIN_S
        self._is_flush_due = self._is_paused = self._is_closing = self._is_closed = False
        self._is_reading = False
        self._flushing_thread = 0  # The id of the loop's thread, until its next flush.
        self._ipsec, self._ipsec_at = IpsecPolicies(), 0.0
        self.set_write_buffer_limits()
        self.resume_reading()

    def _on_readable(self) -> None:
        if (now := time.monotonic()) >= self._ipsec_at:
            self._check_ipsec(now)
        was_due, self._is_flush_due = self._is_flush_due, True
        endpoint, self._flushing_thread = self._endpoint, get_ident()
        try:
            code = 0 if endpoint.waiting else endpoint.collect()
            is_shared = self._selector and endpoint.waiting > 1 and self._do_others_wait()
            most = 1 if is_shared else DATAGRAMS_PER_TURN
            endpoint.deliver(most, self._protocol.datagram_received)
            if code:
                self._report(code)
        finally:
            if not was_due:
                self._flush()

    def _do_others_wait(self) -> bool:
        """Returns whether an ordinary socket of asyncio's loop is ready.

        That loop reads one datagram from it in each iteration. A forwarder that took more requests
        than that would do their work, and then lose the answers in its backend's socket.
        """
        return any(key.fd not in _by_descriptor for key, _ in self._selector.select(0))

    def _check_ipsec(self, now: float) -> None:
        self._ipsec_at, did_grant = now + IPSEC_INTERVAL_S, self._endpoint.grants_leases
        self._endpoint.grants_leases = not self._ipsec.has_inbound()
        if did_grant and not self._endpoint.grants_leases:
            warnings.warn(f"only an ordinary socket receives: {IPSEC}", RuntimeWarning, 1)

    def _report(self, code: int) -> None:
        self._protocol.error_received(OSError(code, os.strerror(code)))

    def sendto(self, data: Any, addr: Any = None) -> None:
        """Sends a datagram at the end of the loop's iteration, or sooner. It never blocks."""
        # asyncio sends empty datagrams from Python 3.13 on.
        if self._is_closed or (not data and sys.version_info < (3, 13)):
            return
        is_elsewhere = False
        if get_ident() != self._flushing_thread:
            is_elsewhere = asyncio._get_running_loop() is not self._loop
            if not is_elsewhere:
                self._flush_soon()
        if self._buffer or not self._try_send(data, addr):
            self._add_to_buffer(data, addr)
        # A worker thread does not wait for the loop, which may be asleep or busy.
        if is_elsewhere and (self._buffer or not self._endpoint.flush()):
            self._loop.call_soon_threadsafe(self._flush_soon)

    def _flush_soon(self) -> None:
        self._flushing_thread = get_ident()
        if not self._is_flush_due:
            self._is_flush_due = True
            self._loop.call_soon(self._flush)

    def _add_to_buffer(self, data: Any, addr: Any) -> None:
        if self._buffered > self._high + BUFFER_MARGIN:
            self._report(errno.ENOBUFS)
            return
        self._buffer.append((copy := bytes(memoryview(data)), addr))
        self._buffered += len(copy) or 1
        self._control_flow()

    def _try_send(self, data: Any, addr: Any) -> bool:
        """Returns False if the datagram must wait. The protocol gets any other error."""
        try:
            if (code := self._endpoint.send(data, addr)) is None:
                self._sock.sendto(data, addr)
            elif code:
                raise OSError(code, os.strerror(code))
        except BlockingIOError:
            return False
        except OSError as error:
            self._protocol.error_received(error)
        return True

    def _flush(self) -> None:
        """Sends what waits in the buffer and on the TX ring, and tries again later for the rest."""
        is_empty = False
        try:
            if self._buffer:
                self._send_buffer()
            is_empty = self._is_closed or self._endpoint.flush()
        finally:
            self._flushing_thread = 0
            self._is_flush_due = bool(self._buffer) or not is_empty
            if self._is_flush_due:
                self._loop.call_later(self._retry_s, self._flush)
                self._retry_s = min(2 * self._retry_s, RETRY_MAX_S)
            else:
                self._retry_s = RETRY_MIN_S
        if self._is_closing and not self._buffer and (is_empty or self._retry_s == RETRY_MAX_S):
            self.abort()

    def _send_buffer(self) -> None:
        while self._buffer:
            data, addr = self._buffer.popleft()
            self._buffered -= len(data) or 1
            if not self._try_send(data, addr):
                self._buffer.appendleft((data, addr))
                self._buffered += len(data) or 1
                break
            self._retry_s = RETRY_MIN_S
        self._control_flow()

    def _control_flow(self) -> None:
        is_full = self._buffered > (self._low if self._is_paused else self._high)
        if is_full != self._is_paused and not self._is_closed:
            self._is_paused = is_full
            (self._protocol.pause_writing if is_full else self._protocol.resume_writing)()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Sets the sizes in bytes at which the protocol is paused and resumed."""
        if high is None:
            high = HIGH_WATER if low is None else 4 * low
        low = high // 4 if low is None else low
        if not high >= low >= 0:
            raise ValueError(f"high is {high} and low is {low}, expected high >= low >= 0")
        self._low, self._high = low, high
        self._control_flow()

    def get_write_buffer_limits(self) -> tuple[int, int]:
        """Returns the low-water and the high-water mark."""
        return self._low, self._high

    def get_write_buffer_size(self) -> int:
        """Returns the number of bytes that the kernel has not accepted yet."""
        return self._buffered

    def close(self) -> None:
        """Sends the buffered datagrams, and then calls the protocol's `connection_lost`."""
        self.pause_reading()
        self._is_closing = True
        if not self._is_closed and not self._buffer and self._endpoint.flush():
            self.abort()
        elif not self._is_flush_due:
            self._flush()

    def abort(self) -> None:
        """Discards the buffered datagrams, and calls the protocol's `connection_lost` soon."""
        if self._is_closed:
            return
        self.pause_reading()
        self._is_closing = self._is_closed = True
        self._buffer.clear()
        self._buffered = 0
        self._endpoint.flush()
        for resource in (self._ipsec, self._port, self._sock):
            resource.close()
        self._loop.call_soon(self._protocol.connection_lost, None)

    def pause_reading(self) -> None:
        """Stops receiving."""
        if self._is_reading:
            self._is_reading = False
            self._endpoint.interrupt()
            self._loop.remove_reader(self._port.fileno())
            del _by_descriptor[self._port.fileno()]

    def resume_reading(self) -> None:
        """Undoes `pause_reading`."""
        if not self._is_closing:
            self._is_reading = True
            _by_descriptor[self._port.fileno()] = self
            self._loop.add_reader(self._port.fileno(), self._on_readable)

    def is_reading(self) -> bool:
        """Returns whether the transport receives."""
        return self._is_reading

    def is_closing(self) -> bool:
        """Returns whether the transport is closing or closed."""
        return self._is_closing

    def get_protocol(self) -> Any:
        """Returns the protocol."""
        return self._protocol

    def set_protocol(self, protocol: Any) -> None:
        """Replaces the protocol, which gets the next datagram."""
        self._protocol = protocol
        self._endpoint.interrupt()
