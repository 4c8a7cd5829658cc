# SPDX-License-Identifier: BSD-2-Clause
"""Opens real TCP connections between namespaces, and builds frames with their sequence numbers."""

from __future__ import annotations

import socket
import struct
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Final

from scapy.layers.inet import TCP
from scapy.layers.l2 import Ether

from tests.golden.packets import ethernet, ip
from tests.golden.world import CLIENTS, OWN_MAC, PORT, VIPS
from tests.kernel.dataplane_fixture import OUTSIDE
from tests.waiting import WAIT_TIMEOUT_S as WAIT_TIMEOUT_S
from tests.waiting import wait_for

TCP_REPAIR, TCP_REPAIR_QUEUE, TCP_QUEUE_SEQ = 19, 20, 21
RECV_QUEUE, SEND_QUEUE = 1, 2
REPAIR_ON, REPAIR_OFF_WITHOUT_PROBE = 1, -1
FAMILIES: Final = {4: socket.AF_INET, 6: socket.AF_INET6}
ETH_P_ALL = 0x0003

# The size of the client's receive buffer, which keeps its window below 64 KiB. The XDP program
# accepts an ACK number that trails snd_una by at most the client's largest window or 64 KiB,
# whichever is more. With this buffer, that limit is exactly 64 KiB.
SMALL_BUFFER = 4096

MASK32 = 0xFFFFFFFF


@dataclass(frozen=True, slots=True)
class Numbers:
    """A socket's `write_seq` and `rcv_nxt`."""

    write_seq: int
    rcv_nxt: int


def numbers(connection: socket.socket) -> Numbers:
    """Reads a socket's sequence numbers with TCP_REPAIR, without sending a packet."""
    connection.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, REPAIR_ON)
    found = []
    for queue in (SEND_QUEUE, RECV_QUEUE):
        connection.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR_QUEUE, queue)
        value = connection.getsockopt(socket.IPPROTO_TCP, TCP_QUEUE_SEQ)
        found.append(value & MASK32)
    connection.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, REPAIR_OFF_WITHOUT_PROBE)
    # Leaving repair mode clears SO_REUSEADDR, which would keep the next listener from binding.
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    return Numbers(*found)


def set_initial_sequence_number(unconnected: socket.socket, number: int) -> None:
    """Chooses the sequence number of the SYN that a socket will send, with TCP_REPAIR."""
    unconnected.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, REPAIR_ON)
    unconnected.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR_QUEUE, SEND_QUEUE)
    unconnected.setsockopt(socket.IPPROTO_TCP, TCP_QUEUE_SEQ, struct.pack("I", number))
    unconnected.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, REPAIR_OFF_WITHOUT_PROBE)


def listen(family: int, port: int = PORT, protocol: int = 0) -> socket.socket:
    """Returns a listener on the VIP. Call it in the host's namespace."""
    listener = socket.socket(FAMILIES[family], socket.SOCK_STREAM, protocol)
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    listener.bind((str(VIPS[family]), port))
    listener.listen(16)
    return listener


def connect(family: int, client_port: int) -> socket.socket:
    """Returns a socket that is connected to the VIP. Call it in the client's namespace."""
    client = socket.socket(FAMILIES[family])
    client.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, SMALL_BUFFER)
    client.settimeout(WAIT_TIMEOUT_S)
    client.bind((str(CLIENTS[family]), client_port))
    client.connect((str(VIPS[family]), PORT))
    return client


class Connection:
    """Both ends of a live connection. It builds client frames as the router would deliver them."""

    def __init__(self, pair: tuple[Any, Any], family: int, client_port: int) -> None:
        self.inside, self.outside = pair
        self.family, self.client_port = family, client_port
        self.listener = self.inside.run(listen, family)
        self.client = self.outside.run(connect, family, client_port)
        self.server, _ = self.listener.accept()

    def segment(self, flags: str, *, seq: int | None = None, ack: int | None = None) -> bytes:
        """Returns a client segment. `seq` and `ack` default to the values the server expects."""
        return segment(self.family, self.client_port, flags, *self._numbers(seq, ack))

    def _numbers(self, seq: int | None, ack: int | None) -> tuple[int, int]:
        if seq is not None and ack is not None:
            return seq, ack
        real = numbers(self.server)
        return (real.rcv_nxt if seq is None else seq, real.write_seq if ack is None else ack)

    def state(self) -> str:
        """Returns the host's TCP state for this connection as `ss` prints it, or "" if absent."""
        words = f"ss -Htan sport = :{PORT} and dport = :{self.client_port}"
        return str(self.inside.exec(words)).partition(" ")[0]

    def wait_for_state(self, state: str) -> None:
        """Waits until the host's socket is in the given TCP state."""
        wait_for(lambda: self.state() == state, f"{state}, is {self.state()}")

    def close(self) -> None:
        """Closes all three sockets."""
        for end in (self.client, self.server, self.listener):
            end.close()


def segment(family: int, client_port: int, flags: str, seq: int, ack: int) -> bytes:
    """Returns a frame with a TCP segment from the client to the VIP."""
    transport = TCP(sport=client_port, dport=PORT, flags=flags, seq=seq & MASK32, ack=ack & MASK32)
    return bytes(ethernet() / ip(family) / transport)


@contextmanager
def connected(pair: tuple[Any, Any], family: int, client_port: int) -> Iterator[Connection]:
    """Yields a live connection, and closes it afterwards."""
    connection = Connection(pair, family, client_port)
    try:
        yield connection
    finally:
        connection.close()


class Wire:
    """A packet socket for crafted frames on the client's device. Open it in that namespace."""

    def __init__(self, device: str) -> None:
        self._socket = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ETH_P_ALL))
        self._socket.bind((device, 0))
        self._socket.settimeout(WAIT_TIMEOUT_S)

    def send(self, frame: bytes) -> None:
        self._socket.send(frame)

    def receive(self, wanted: Callable[[Any], bool]) -> Any:
        """Returns the next frame from the host that satisfies `wanted`, parsed by scapy."""
        while True:
            layers = Ether(self._socket.recv(65536))
            if layers.src == OWN_MAC.hex(":") and wanted(layers):
                return layers

    def close(self) -> None:
        self._socket.close()


class HalfOpen:
    """A handshake that lacks the final ACK: a crafted SYN was sent, and the SYN-ACK was received.

    Args:
        protocol: the protocol of the listening socket, or 0 for TCP.
    """

    CLIENT_ISN = 0x10203040

    def __init__(
        self, pair: tuple[Any, Any], family: int, client_port: int, protocol: int = 0
    ) -> None:
        inside, outside = pair
        self.family, self.client_port = family, client_port
        # The client's own stack must not answer the SYN-ACK with a reset.
        table = "ip" if family == 4 else "ip6"
        self._quiet = f"nft delete table {table} quiet"
        self._outside = outside
        outside.exec(f"nft add table {table} quiet")
        outside.exec(f"nft add chain {table} quiet out {{ type filter hook output priority 0 ; }}")
        outside.exec(f"nft add rule {table} quiet out tcp sport {client_port} drop")
        self.listener = inside.run(listen, family, PORT, protocol)
        wire = outside.run(Wire, OUTSIDE)
        try:
            wire.send(self.segment("S", seq=self.CLIENT_ISN, ack=0))
            answer = wire.receive(self._is_answer)
        finally:
            wire.close()
        self.host_isn = answer[TCP].seq

    def _is_answer(self, layers: Any) -> bool:
        return TCP in layers and layers[TCP].dport == self.client_port

    def segment(self, flags: str, *, seq: int = CLIENT_ISN + 1, ack: int) -> bytes:
        return segment(self.family, self.client_port, flags, seq, ack)

    def close(self) -> None:
        self.listener.close()
        self._outside.exec(self._quiet)
