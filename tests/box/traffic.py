# SPDX-License-Identifier: BSD-2-Clause
"""Generates client traffic for tests: kernel sockets, crafted TCP, packet loss and ACK storms."""

import itertools
import os
import random
import socket
import struct
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final, Self

from scapy.layers.inet import IP, TCP
from scapy.layers.inet6 import IPv6
from scapy.layers.l2 import Ether

from pyxdp_gossip.popbox import Box, names
from pyxdp_gossip.popbox.namespaces import inside
from pyxdp_gossip.popbox.processes import Process
from pyxdp_gossip.popbox.proxy import SMALL_BYTES
from pyxdp_gossip.session import Session
from tests.box.sockets import FAMILIES, VIPS
from tests.waiting import WAIT_TIMEOUT_S

ETH_P_ALL: Final = 3
# The source ports of crafted connections. They lie below the kernel's ephemeral ports, which start
# at 32768.
RAW_PORTS: Final = range(20000, 30000)
# The source ports of kernel sockets. They lie above the ephemeral ports, which a `Crowd` uses.
SOCKET_PORTS: Final = range(61000, 65536)
MASK32: Final = 0xFFFFFFFF
WINDOW: Final = 65000
# Offsets in an untagged IPv4 frame without options.
IP_ID, IP_SOURCE_LOW, TCP_PORT, TCP_SEQ = 18, 28, 34, 38
PORT_REUSE_S: Final = 0.03

_free_ports = iter(RAW_PORTS)
_socket_ports = itertools.cycle(SOCKET_PORTS)
_connected_at: dict[int, float] = {}


def scaled_by_load(seconds: float) -> float:
    """Scales a duration that suffices on an idle machine by the current load per CPU."""
    return seconds * max(1.0, os.getloadavg()[0] / (os.cpu_count() or 1))


@contextmanager
def lost(box: Box, namespace: str, hook: str, rule: str, family: str = "inet") -> Iterator[None]:
    """Drops the packets that match an nftables rule at a namespace's hook, inside this context."""
    table = f"loss_{hook}"
    chain = f"chain only {{ type filter hook {hook} priority 0; {rule} drop; }}"
    box.run_in(namespace, ["nft", "-f", "-"], f"table {family} {table} {{\n{chain}\n}}\n")
    try:
        yield
    finally:
        box.run_in(namespace, ["nft", "delete", "table", family, table])


def session_of(port: int, family: int = 4, client: int = 1) -> Session:
    """Returns the session of a client's connection to the box's VIP."""
    address = names.client_address(client)
    if family == 4:
        return Session.tcp(f"{address.ipv4}:{port}", f"{names.VIP4}:{names.VIP_PORT}")
    return Session.tcp(f"[{address.ipv6}]:{port}", f"[{names.VIP6}]:{names.VIP_PORT}")


def request_bytes(close: bool, padding: int = 0) -> bytes:
    """Returns an HTTP request. `padding` adds a header of that size, to produce full segments."""
    close_header = "Connection: close\r\n" if close else ""
    padded = f"X-Padding: {'x' * padding}\r\n" if padding else ""
    return f"GET /small HTTP/1.1\r\nHost: vip\r\n{close_header}{padded}\r\n".encode()


def complete_answer(data: bytes) -> int | None:
    """Checks a response and returns the host that sent it, or None if it is still incomplete."""
    head, end, body = data.partition(b"\r\n\r\n")
    if not end or len(body) < SMALL_BYTES:
        return None
    assert data.startswith(b"HTTP/1.1 200 "), data[:80]
    assert len(body) == SMALL_BYTES
    fields = dict(line.split(b": ", 1) for line in head.split(b"\r\n")[1:])
    return int(fields[b"X-Host"])


def new_port() -> int:
    """Returns a port of RAW_PORTS that this process has not used, so no host has state for it."""
    return next(_free_ports)


@contextmanager
def _opening_from(port: int) -> Iterator[None]:
    """Delays a handshake from a reused port, so that it gets clearly different sequence numbers.

    Separate machines choose unrelated initial sequence numbers, and csrc/bpf/lib/open_sockets.h
    relies on that. The hosts of a box share the kernel's secret, so for the same client port their
    initial sequence numbers differ only by the elapsed time, in units of 64 ns
    (net/core/secure_seq.c).
    """
    time.sleep(max(0.0, _connected_at.get(port, 0.0) + PORT_REUSE_S - time.monotonic()))
    yield
    _connected_at[port] = time.monotonic()


class Connection:
    """One TCP connection on a kernel socket of a client.

    By default it takes the next of SOCKET_PORTS. With `port` 0, the kernel chooses at random, and
    the tables may still have an earlier session with that port.
    """

    def __init__(self, box: Box, family: int = 4, port: int | None = None, client: int = 1) -> None:
        with inside(box.client_namespace(client)):
            self.socket = socket.socket(FAMILIES[family], socket.SOCK_STREAM)
        self.socket.settimeout(WAIT_TIMEOUT_S)
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self.socket.bind(("", next(_socket_ports) if port is None else port))
        self._vip = (VIPS[family], names.VIP_PORT)

    def connect(self) -> Self:
        with _opening_from(self.port):
            self.socket.connect(self._vip)
        return self

    @property
    def port(self) -> int:
        return int(self.socket.getsockname()[1])

    def ask(self, *, close: bool = False, padding: int = 0) -> int:
        """Sends one request, and returns the host that responded."""
        self.socket.sendall(request_bytes(close, padding))
        data = b""
        while (host := complete_answer(data)) is None:
            chunk = self.socket.recv(4096)
            assert chunk, "the connection ended in the middle of an answer"
            data += chunk
        return host

    def close(self) -> None:
        self.socket.close()

    def vanish(self) -> None:
        """Aborts the connection with an RST, which the test arranges to be dropped."""
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.socket.close()


class RawClient:
    """One TCP connection made of crafted packets, each of which the test sends explicitly.

    The client's kernel must not see the replies: see `hide_raw_ports`.
    """

    def __init__(self, box: Box, port: int, family: int = 4, client: int = 1) -> None:
        assert port in RAW_PORTS
        address = names.client_address(client)
        source = address.ipv4 if family == 4 else address.ipv6
        layer = IP if family == 4 else IPv6
        self._lower = Ether(src=address.mac, dst=names.client_gateway_mac(client)) / layer(
            src=source, dst=VIPS[family]
        )
        self._layer = layer
        self.port = port
        self.seq = random.randrange(1 << 32)
        self.ack = 0
        self.fin_seen = False
        with inside(box.client_namespace(client)):
            self._socket = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ETH_P_ALL))
            self._socket.bind(("eth0", ETH_P_ALL))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._socket.close()

    def send(self, flags: str, payload: bytes = b"") -> None:
        """Sends one segment with the current sequence and ACK numbers, and advances `seq`."""
        self.send_again(flags, payload)
        self.seq = self.seq + len(payload) + ("S" in flags) + ("F" in flags) & MASK32

    def send_again(self, flags: str, payload: bytes = b"", *, back: int = 0) -> None:
        """Sends one segment that starts `back` bytes before `seq`, without advancing `seq`."""
        header = TCP(
            sport=self.port,
            dport=names.VIP_PORT,
            flags=flags,
            seq=(self.seq - back) & MASK32,
            ack=self.ack if "A" in flags else 0,
            window=WINDOW,
        )
        self._socket.send(bytes(self._lower / header / payload))

    def send_stale_ack(self) -> None:
        """Acknowledges data that no host sent, as another connection from this port might."""
        present, self.ack = self.ack, self.ack + (1 << 30) & MASK32
        self.send_again("A")
        self.ack = present

    def receive(self, what: str, wanted: Callable[[Any], bool], *, may_reset: bool = False) -> Any:
        """Returns this connection's next segment that satisfies `wanted`. A reset is a failure."""
        deadline = time.monotonic() + WAIT_TIMEOUT_S
        while (left := deadline - time.monotonic()) > 0:
            self._socket.settimeout(left)
            try:
                frame = Ether(self._socket.recv(2048))
            except TimeoutError:
                break
            tcp = frame.getlayer(TCP)
            if tcp is None or tcp.dport != self.port or tcp.sport != names.VIP_PORT:
                continue
            assert may_reset or "R" not in tcp.flags, f"a reset in place of {what}"
            if wanted(tcp):
                return tcp
        raise AssertionError(f"waited in vain: {what}")

    def expect_synack(self) -> Any:
        """Returns the next SYN-ACK without replying to it."""
        return self.receive("a SYN-ACK", lambda tcp: tcp.flags == "SA" and tcp.ack == self.seq)

    def accept(self, synack: Any) -> None:
        """Sets the ACK number from this SYN-ACK, without sending anything."""
        self.ack = synack.seq + 1 & MASK32

    def connect(self) -> None:
        """Performs the whole handshake."""
        with _opening_from(self.port):
            self.send("S")
            self.accept(self.expect_synack())
        self.send("A")

    def ask(self, *, close: bool = False) -> int:
        """Sends a request, acknowledges each segment of the response, and returns its host."""
        self.send("PA", request_bytes(close))
        data = b""
        while (host := complete_answer(data)) is None:
            tcp = self.receive("data", self._is_next)
            payload = payload_of(tcp)
            data += payload
            self.ack = self.ack + len(payload) + ("F" in tcp.flags) & MASK32
            self.fin_seen = "F" in tcp.flags
            self.send("A")
        return host

    def _is_next(self, tcp: Any) -> bool:
        return bool(payload_of(tcp)) and tcp.seq == self.ack

    def expect_fin(self) -> None:
        """Waits for the host's FIN, and acknowledges it."""
        if not self.fin_seen:
            self.receive("a FIN", lambda tcp: "F" in tcp.flags and tcp.seq == self.ack)
            self.ack = self.ack + 1 & MASK32
            self.send("A")

    def expect_reset(self) -> None:
        """Waits for a reset that a client would accept, because it has the last ACK's number."""
        self.receive(
            "a reset", lambda tcp: tcp.flags == "R" and tcp.seq == self.ack, may_reset=True
        )

    def expect_ack(self) -> None:
        """Waits for an ACK of everything sent so far."""
        self.receive("an ACK", lambda tcp: "A" in tcp.flags and tcp.ack == self.seq)


def payload_of(tcp: Any) -> bytes:
    """Returns a segment's payload. A veth adds no Ethernet padding that would need removing."""
    return bytes(tcp.payload)


def hide_raw_ports(box: Box, client: int = 1) -> None:
    """Hides the replies to the crafted connections from the client's kernel."""
    ports = f"{RAW_PORTS.start}-{RAW_PORTS.stop - 1}"
    rule = f"tcp sport {names.VIP_PORT} tcp dport {ports} drop"
    chain = f"chain only {{ type filter hook input priority 0; {rule}; }}"
    space = box.client_namespace(client)
    box.run_in(space, ["nft", "-f", "-"], f"table inet raw_ports {{\n{chain}\n}}\n")


def start_storm(box: Box, client: int, packets: int) -> Process:
    """Starts a process that sends `packets` ACKs for sessions that no host has, and then exits."""
    argv = [sys.executable, str(Path(__file__).resolve()), str(client), str(packets)]
    return box.start_on_client(client, "storm", argv)


def storm(client: int, packets: int) -> None:
    """Sends ACKs that each have their own session: a random port and address in 203.0.0.0/16.

    Each varying field has its complement in another field, so that both checksums stay valid.
    """
    lower = Ether(src=names.client_address(client).mac, dst=names.client_gateway_mac(client))
    lower /= IP(src="203.0.0.0", dst=names.VIP4, id=0xFFFF)
    numbers = {"seq": MASK32, "ack": 1, "window": WINDOW}
    frame = bytearray(bytes(lower / TCP(sport=0, dport=names.VIP_PORT, flags="A", **numbers)))
    source = random.Random(client)
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as sender:
        sender.bind(("eth0", ETH_P_ALL))
        for _ in range(packets):
            host, port = source.getrandbits(16), source.randrange(1024, 65536)
            struct.pack_into("!H", frame, IP_ID, 0xFFFF - host)
            struct.pack_into("!H", frame, IP_SOURCE_LOW, host)
            struct.pack_into("!H", frame, TCP_PORT, port)
            struct.pack_into("!HH", frame, TCP_SEQ, 0xFFFF - port, 0xFFFF - host)
            sender.send(frame)


if __name__ == "__main__":
    storm(int(sys.argv[1]), int(sys.argv[2]))
