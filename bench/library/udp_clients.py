# SPDX-License-Identifier: BSD-2-Clause
"""Generates the load of the UDP servers, as whole frames from any number of addresses.

A client is a generator. Each step sends a burst of requests, waits for all replies, and yields
their number.
"""

from __future__ import annotations

import ssl
import struct
import time
from array import array
from collections.abc import Iterable, Iterator
from ipaddress import IPv4Address
from itertools import count, cycle, islice, repeat
from typing import Final

from aioquic.h3.connection import H3_ALPN, H3Connection
from aioquic.h3.events import HeadersReceived
from aioquic.quic.configuration import QuicConfiguration
from aioquic.quic.connection import QuicConnection
from dnslib import DNSRecord  # type: ignore[import-untyped]

from bench.library.udp_echo_server import ADDRESS, PORT
from bench.library.udp_host import CLIENT_PORT, Host
from bench.veth.link import HOST_ADDRESS, HOST_MAC, PEER_ADDRESS, SENDER_MAC
from pyxdp_gossip import XskSocket

Client = Iterator[int]

TIMEOUT_S: Final = 30.0  # The timeout of one burst. It allows for a loaded machine.
QUIET_S: Final = 0.2  # After this time without a reply, the link's drops are read.
POLL_S: Final = 0.001  # The resolution of the QUIC clients' timers.
# The clients behind the gateway are in 100.64.0.0/10. An address recurs only after many seconds.
FIRST_REMOTE, REMOTES = int(IPv4Address("100.64.0.1")), (1 << 22) - 2
ETHERNET: Final = HOST_MAC + SENDER_MAC + b"\x08\x00"
DESTINATION: Final = slice(30, 34)  # The place of a frame's destination address.
HEADERS_LEN: Final = 42
QUERY: Final = bytes(DNSRecord.question("www.example.com").pack())
GET: Final = [
    (b":method", b"GET"), (b":scheme", b"https"), (b":authority", b"bench"), (b":path", b"/"),
]  # fmt: skip


def frame_of(source: int, payload: bytes) -> bytes:
    """Returns a UDP datagram from an IPv4 address to the server, with all its headers."""
    addresses, udp_len = source.to_bytes(4) + HOST_ADDRESS.packed, 8 + len(payload)
    ip = struct.pack("!BBHHHBB", 0x45, 0, 20 + udp_len, 0, 0, 64, 17)
    udp = struct.pack("!HHH", CLIENT_PORT, PORT, udp_len)
    udp_sum = _checksum(addresses + struct.pack("!HH", 17, udp_len) + udp + payload)
    return b"".join((ETHERNET, ip, _checksum(ip + addresses), addresses, udp, udp_sum, payload))


def _checksum(data: bytes) -> bytes:
    """Returns the Internet checksum, which is a remainder modulo 0xffff (RFC 1071)."""
    return (0xFFFF - int.from_bytes(data + bytes(len(data) % 2)) % 0xFFFF).to_bytes(2)


def _exchanges(
    host: Host, senders: Iterable[XskSocket], frames: Iterator[bytes], burst: int
) -> Client:
    """Fails if a reply is missing, unless the link dropped it after the server had done its work.

    That happens when a node sends much gossip in the same turn, and so fills the veth's ring.
    """
    places = array("Q", bytes(16 * burst))
    dropped = host.dropped_by_link()
    for sender in cycle(senders):
        missing = sender.send(list(islice(frames, burst)))
        deadline = time.monotonic() + TIMEOUT_S
        while missing > 0:
            if received := host.sockets.receive_into(places, QUIET_S):
                missing -= received
            elif host.dropped_by_link() - dropped >= missing:
                missing, dropped = 0, host.dropped_by_link()
            elif time.monotonic() > deadline:
                raise RuntimeError(f"{missing} replies are missing: {host.server.log_tail()}")
        yield burst


def busy(host: Host, payload: bytes, burst: int) -> Client:
    """Sends bursts from one neighbour."""
    return _exchanges(host, [host.wire], repeat(frame_of(int(PEER_ADDRESS), payload)), burst)


def one_time(host: Host, payload: bytes, burst: int) -> Client:
    """Sends bursts in which each request has a new address behind the gateway."""
    frames = (frame_of(FIRST_REMOTE + number % REMOTES, payload) for number in count())
    return _exchanges(host, [host.wire], frames, burst)


def many(host: Host, payload: bytes, burst: int, clients: int, rate_pps: int) -> Client:
    """Sends bursts from clients that take turns. The rate decides how often a lease is used."""
    frames = [frame_of(FIRST_REMOTE + number, payload) for number in range(clients)]
    due = 0.0
    for replies in _exchanges(host, [host.wire], cycle(frames), burst):
        due = max(due + burst / rate_pps, time.monotonic() - 0.05)
        time.sleep(max(0, due - time.monotonic()))
        yield replies


def relayed(host: Host, payload: bytes, burst: int, clients: int) -> Client:
    """Sends bursts to a proxy, and also plays its backend, which echoes."""
    frames = cycle([frame_of(FIRST_REMOTE + number, payload) for number in range(clients)])

    def exchange(sent: Iterable[bytes]) -> list[bytes]:
        host.wire.send(sent)
        found = list(map(bytes, islice(host.sockets.packets(TIMEOUT_S), burst)))
        if len(found) < burst:
            raise RuntimeError(f"the proxy has lost datagrams: {host.server.log_tail()}")
        return found

    while True:  # The echo swaps the addresses and the ports, and has no UDP checksum.
        exchange(
            b"".join((ETHERNET, f[14:26], f[30:34], f[26:30], f[36:38], f[34:36], f[38:40]))
            + bytes(2) + payload
            for f in exchange(islice(frames, burst))
        )  # fmt: skip
        yield burst


def paced(host: Host, payload: bytes, interval_s: float) -> Client:
    """Sends single requests from one neighbour, to each queue in turn."""
    due = 0.0
    for replies in _exchanges(host, host.sockets, repeat(frame_of(int(PEER_ADDRESS), payload)), 1):
        now = time.monotonic()
        due = max(due + interval_s, now)
        time.sleep(due - now)
        yield replies


class Http3Connection:
    """An HTTP/3 connection from one address, without I/O."""

    def __init__(self, source: int) -> None:
        self._source = source
        configuration = QuicConfiguration(alpn_protocols=H3_ALPN, verify_mode=ssl.CERT_NONE)
        self._quic = QuicConnection(configuration=configuration)
        self._quic.connect((ADDRESS, PORT), time.monotonic())
        self._http = H3Connection(self._quic)

    def request(self) -> None:
        """Queues a GET request."""
        self._http.send_headers(self._quic.get_next_available_stream_id(), GET, end_stream=True)

    def frames_to_send(self, now: float) -> list[bytes]:
        """Handles an expired timer, and returns the frames that are due."""
        if (timer := self._quic.get_timer()) is not None and timer <= now:
            self._quic.handle_timer(now)
        return [frame_of(self._source, data) for data, _ in self._quic.datagrams_to_send(now)]

    def receive(self, frame: bytes) -> int:
        """Handles a frame, and returns the number of responses in it."""
        self._quic.receive_datagram(frame[HEADERS_LEN:], (ADDRESS, PORT), time.monotonic())
        events = iter(self._quic.next_event, None)
        handled = (http_event for event in events for http_event in self._http.handle_event(event))
        return sum(isinstance(http_event, HeadersReceived) for http_event in handled)


def http3(host: Host, connections: int) -> Client:
    """Sends one request at a time on each of several connections from behind the gateway."""
    sources = range(FIRST_REMOTE, FIRST_REMOTE + connections)
    by_address = {source.to_bytes(4): Http3Connection(source) for source in sources}
    while True:
        for connection in by_address.values():
            connection.request()
        missing, deadline = connections, time.monotonic() + TIMEOUT_S
        while missing:
            if (now := time.monotonic()) > deadline:
                raise RuntimeError(f"{missing} responses are missing: {host.server.log_tail()}")
            host.wire.send(
                [f for connection in by_address.values() for f in connection.frames_to_send(now)]
            )
            first = [bytes(packet) for packet in islice(host.sockets.packets(timeout_s=POLL_S), 1)]
            for frame in (*first, *map(bytes, host.sockets.packets(timeout_s=0))):
                missing -= by_address[frame[DESTINATION]].receive(frame)
        yield connections
