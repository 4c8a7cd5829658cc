# SPDX-License-Identifier: BSD-2-Clause
"""Checks that two ports reach each other, that frames return intact, and that TCP arrives."""

from __future__ import annotations

import os
import random
import socket
import struct
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import Final

from bench.harness.world import inside
from bench.nic.interrupts import wait_until
from bench.veth.forwarders import COOKIE
from bench.veth.link import (
    FIRST_CLIENT,
    FIRST_PORT,
    HOST,
    HOST_ADDRESS,
    PEER_ADDRESS,
    PORT,
    SENDER,
    TUNNEL_PORT,
    VIP,
    Link,
)
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.forward.encapsulation import ETH_LEN

ETH_P_IP: Final = 0x0800
PROBE_ETHERTYPE: Final = 0x88B5  # IEEE 802 reserves it for local experiments.
SAMPLE_TTL: Final = 63  # The sink passes these packets to the stack (bpf/traffic.bpf.c).
SAMPLE_PAYLOADS: Final = (0, 1, 6, 7, 88, 215, 472, 985, 1399, 1416)  # The last one fills the MTU.
GUE_HEADER: Final = bytes((3, socket.IPPROTO_IPIP, 0, 0, 1, 0, 0, 0)) + COOKIE
UDP_AT: Final = ETH_LEN + 20
FRAME_MIN: Final = 60
OWN_PORT: Final = 5001
OWN_BYTES: Final = 1 << 16


class CheckError(Exception):
    """A forwarder has damaged or lost traffic that it must deliver."""


@contextmanager
def _packet_socket(link: Link, short: str, ethertype: int) -> Iterator[socket.socket]:
    device = link.ends.sender_device if short == SENDER else link.ends.host_device
    with inside(link.world.namespace(short)):
        opened = socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK)
        opened.bind((device, ethertype))
    with opened:
        yield opened


def _send(port: socket.socket, frame: bytes) -> None:
    with suppress(OSError):  # The port may have no carrier yet, and the caller repeats the frame.
        port.send(frame)


def _received(port: socket.socket) -> Iterator[bytes]:
    with suppress(OSError):
        while True:
            yield port.recv(1 << 16)


def probe(link: Link, timeout_s: float) -> None:
    """Sends 20 frames a second in each direction, until each port has received the other's.

    A switch between the ports learns both addresses from them, and so does not flood the load.

    Raises:
        HostError: The timeout has expired.
    """
    ends = link.ends
    body = (PROBE_ETHERTYPE.to_bytes(2) + os.urandom(16)).ljust(FRAME_MIN - 12, b"\0")
    there, back = ends.host_mac + ends.sender_mac + body, ends.sender_mac + ends.host_mac + body
    missing = {there, back}
    with (
        _packet_socket(link, SENDER, PROBE_ETHERTYPE) as sender,
        _packet_socket(link, HOST, PROBE_ETHERTYPE) as host,
    ):

        def both_arrived() -> bool:
            for source, frame, target in ((sender, there, host), (host, back, sender)):
                _send(source, frame)
                if frame in _received(target):
                    missing.discard(frame)
            return not missing

        if not wait_until(both_arrived, timeout_s):
            raise HostError(
                f"{ends.sender_device} and {ends.host_device} did not reach each other in "
                f"{timeout_s:g} s: connect them with a cable"
            )


def _checksum(data: bytes) -> bytes:
    """Returns the Internet checksum of RFC 1071, for data that is not all zeros."""
    return (-int.from_bytes(data + bytes(len(data) % 2)) % 0xFFFF).to_bytes(2)


def _ipv4(addresses: bytes, protocol: int, ttl: int, payload: bytes, flags: int = 0) -> bytes:
    start = struct.pack("!BBHHHBB", 0x45, 0, 20 + len(payload), 0, flags, ttl, protocol)
    return start + _checksum(start + addresses) + addresses + payload


def _transport_checksum(addresses: bytes, protocol: int, segment: bytes) -> bytes:
    return _checksum(addresses + struct.pack("!HH", protocol, len(segment)) + segment)


def sample(payload: bytes, sequence: int) -> bytes:
    """Returns an IP packet of the first session, which the other host owns."""
    addresses = FIRST_CLIENT.packed + VIP.packed
    start = struct.pack("!HHIIBBH", FIRST_PORT, PORT, sequence, sequence, 0x50, 0x10, 0xFFFF)
    checksum = _transport_checksum(addresses, socket.IPPROTO_TCP, start + bytes(4) + payload)
    return _ipv4(addresses, socket.IPPROTO_TCP, SAMPLE_TTL, start + checksum + bytes(2) + payload)


def _tunnelled(packet: bytes, source_port: bytes) -> bytes:
    """Returns a packet in GUE, as docs/internals/tunnel-format.md specifies it."""
    addresses, rest = HOST_ADDRESS.packed + PEER_ADDRESS.packed, GUE_HEADER + packet
    start = source_port + struct.pack("!HH", TUNNEL_PORT, 8 + len(rest))
    checksum = _transport_checksum(addresses, socket.IPPROTO_UDP, start + bytes(2) + rest)
    datagram = start + (checksum if any(checksum) else b"\xff\xff") + rest
    return _ipv4(addresses, socket.IPPROTO_UDP, 64, datagram, flags=0x4000)


class Samples:
    """Sends single strays, and compares each byte of what the forwarder returns.

    Args:
        is_tunnelled: Whether the forwarder encapsulates. Otherwise it swaps the MAC addresses.
    """

    def __init__(self, link: Link, is_tunnelled: bool) -> None:
        self._link, self._is_tunnelled = link, is_tunnelled

    def check(self, timeout_s: float, check_running: Callable[[], None]) -> None:
        """Repeats a stray of each size until it returns.

        This also waits for the forwarder to start, and for a link that its driver has reset.

        Raises:
            CheckError: A stray returned damaged, or did not return in time.
        """
        with _packet_socket(self._link, SENDER, ETH_P_IP) as port:
            for size in SAMPLE_PAYLOADS:
                exchange = partial(self._exchange, port, size, [], check_running)
                if not wait_until(exchange, timeout_s):
                    raise CheckError(f"no packet of {40 + size} bytes returned in {timeout_s:g} s")

    def _exchange(
        self, port: socket.socket, size: int, sent: list[bytes], check_running: Callable[[], None]
    ) -> bool:
        check_running()
        ends = self._link.ends
        for frame in _received(port):
            inner = frame[UDP_AT + 8 + len(GUE_HEADER) if self._is_tunnelled else ETH_LEN :]
            # The length and the TTL distinguish this size's samples from all other traffic.
            if inner[2:4] == (40 + size).to_bytes(2) and inner[8:9] == bytes([SAMPLE_TTL]):
                if not any(self._is_intact(frame, packet) for packet in sent):
                    raise CheckError(
                        f"a packet of {40 + size} bytes is damaged: {frame[:98].hex()}"
                    )
                return True
        # Each attempt is a new segment, because a retransmission would make the owner suspect.
        sent.append(sample(os.urandom(size), random.getrandbits(32)))
        header = ends.host_mac + ends.sender_mac + ETH_P_IP.to_bytes(2)
        _send(port, (header + sent[-1]).ljust(FRAME_MIN, b"\0"))
        return False

    def _is_intact(self, frame: bytes, packet: bytes) -> bool:
        ends = self._link.ends
        if self._is_tunnelled:
            packet = _tunnelled(packet, frame[UDP_AT : UDP_AT + 2])
        expected = ends.sender_mac + ends.host_mac + ETH_P_IP.to_bytes(2) + packet
        padding = frame[len(expected) :]
        return frame.startswith(expected) and len(padding) <= FRAME_MIN - ETH_LEN - 40


def own_tcp(link: Link, timeout_s: float) -> None:
    """Uploads to a server on the forwarder's host, through the same queue as the strays.

    Raises:
        CheckError: The bytes did not arrive intact.
    """
    data = os.urandom(OWN_BYTES)
    try:
        with ThreadPoolExecutor(1) as pool, ExitStack() as stack:
            with inside(link.world.namespace(HOST)):
                server = stack.enter_context(socket.create_server((str(HOST_ADDRESS), OWN_PORT)))
            with inside(link.world.namespace(SENDER)):
                client = stack.enter_context(socket.socket())
            for end in (server, client):
                end.settimeout(timeout_s)
            client.connect(server.getsockname())
            accepted = stack.enter_context(server.accept()[0])
            accepted.settimeout(timeout_s)
            pool.submit(client.sendall, data)
            with accepted.makefile("rb") as stream:
                arrived = stream.read(len(data))
    except OSError as error:
        raise CheckError(f"the host's own TCP traffic does not arrive: {error}") from None
    if arrived != data:
        raise CheckError("the host's own TCP traffic arrives damaged")
