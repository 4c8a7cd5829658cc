# SPDX-License-Identifier: BSD-2-Clause
"""Runs the programs in examples/ unmodified, with any Python that has the package installed."""

from __future__ import annotations

import re
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import islice
from pathlib import Path
from typing import Final

from pyxdp_gossip import Session, XskSockets
from tests.kernel import nodes
from tests.kernel.agent_host import DEVICE
from tests.kernel.namespaces import Namespace
from tests.kernel.xsk_link import FAR, NEAR, Pair
from tests.waiting import WAIT_TIMEOUT_S, wait_for
from tools.paths import ROOT

EXAMPLES: Final = ROOT / "examples"
QUEUES: Final = 4  # The examples' link has several queues and an MTU of 1500, like a server's NIC.
COUNT: Final = 500
IDLE_POLLS: Final = (
    20  # A process is idle if it sleeps at this many consecutive polls, 10 ms apart.
)


def start(namespace: Namespace, *words: str, python: str = sys.executable) -> subprocess.Popen[str]:
    """Starts an example program in the namespace. The first of `words` is its file name."""
    command = [python, str(EXAMPLES / words[0]), *words[1:]]
    return namespace.run(
        lambda: subprocess.Popen(
            command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, cwd="/"
        )
    )


@contextmanager
def running(
    namespace: Namespace, *words: str, python: str = sys.executable, may_log: tuple[str, ...] = ()
) -> Iterator[subprocess.Popen[str]]:
    """Runs an example during the block, then interrupts it and asserts a clean exit.

    The example's first line of output shows that it is ready. Each line on standard error must
    contain one of the texts of `may_log`.
    """
    process = start(namespace, *words, python=python)
    try:
        yield process
    finally:
        process.send_signal(signal.SIGINT)
        _, errors = process.communicate()
    unexpected = [line for line in errors.splitlines() if not any(map(line.count, may_log))]
    assert (process.returncode, unexpected) == (0, [])


def ipv4(number: int, protocol: int = 17) -> bytes:
    """Returns an IPv4 frame with distinct MAC and IP addresses, and `number` as its payload."""
    ethernet = bytes.fromhex("020000000002 020000000001 0800")
    header = bytes.fromhex("45000032 00000000 40") + bytes([protocol])
    addresses = bytes.fromhex("0000 0a000001 0a000002")
    return (ethernet + header + addresses + number.to_bytes(4)).ljust(64, b"\0")


def echo(pair: Pair, python: str) -> None:
    """Asserts that echo.py returns every packet with only its MAC and IP addresses swapped."""
    with running(pair.far, "echo.py", FAR, python=python) as program, near_end(pair) as near:
        assert program.stdout is not None
        assert program.stdout.readline() == f"{FAR}, queue 0, queue 1, queue 2, queue 3: copy\n"
        for first in range(0, 6400 * QUEUES, 64):  # This exceeds the frames of each queue.
            frames = [ipv4(first + n) for n in range(64)]
            near[first // 64 % QUEUES].send(frames)
            for frame, back in zip(frames, islice(near.packets(WAIT_TIMEOUT_S), 64), strict=True):
                swapped = frame[6:12] + frame[0:6] + frame[12:26] + frame[30:34] + frame[26:30]
                assert back == swapped + frame[34:]


def generate(pair: Pair, python: str) -> None:
    """Asserts that generate.py uses the given count, size and MAC address, and prints its rate."""
    with near_end(pair) as near:
        words = ("generate.py", FAR, str(COUNT), "200", "02:00:00:00:00:02")
        process = start(pair.far, *words, python=python)
        frames = [bytes(packet) for packet in islice(near.packets(WAIT_TIMEOUT_S), COUNT)]
        output, errors = process.communicate()
    assert (process.returncode, errors) == (0, "")
    assert re.fullmatch(rf"{COUNT} packets, [\d,]+ per second, copy\n", output)
    assert [int.from_bytes(frame[14:22]) for frame in frames] == list(range(COUNT))
    assert {(frame[:6].hex(), len(frame)) for frame in frames} == {("020000000002", 200)}


def count(pair: Pair, python: str, name: str, *lines: str) -> None:
    """Sends a fixed set of packets to a counting example, and checks its output after Ctrl-C."""
    with near_end(pair) as near:
        process = start(pair.far, name, FAR, python=python)
        assert process.stdout is not None
        assert process.stdout.readline() == "counting\n"
        for queue, sender in enumerate(near):
            sender.send([ipv4(n) for n in range(queue, COUNT, QUEUES)])
        near.send([ipv4(n, protocol=6) for n in range(7)] + [bytes(60)])
        wait_for(lambda: is_idle(process.pid), "it has read all")
        process.send_signal(signal.SIGINT)
        output, errors = process.communicate()
    assert (process.returncode, errors, output.splitlines()) == (0, "", list(lines))


def is_idle(pid: int) -> bool:
    """Returns whether a process is waiting for packets, that is, asleep at many polls in a row."""
    for _ in range(IDLE_POLLS):
        state = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
        if state != "S":
            return False
        time.sleep(0.01)
    return True


def sources(pair: Pair, python: str) -> None:
    """Asserts that sources.py counts packets by source address."""
    count(pair, python, "sources.py", f"10.0.0.1 {COUNT + 7}")


def protocols(pair: Pair, python: str) -> None:
    """Asserts that protocols.py, which reads bursts, counts packets by protocol."""
    count(pair, python, "protocols.py", "protocol 6: 7", f"protocol 17: {COUNT}")


LINK_EXAMPLES: Final = (echo, generate, sources, protocols)
"""Each of these functions runs one example at the far end of a link, and checks its behaviour."""


def near_end(pair: Pair) -> XskSockets:
    """Opens the test's end of the link. A veth receives on the queue that its peer sends on."""
    return pair.near.run(lambda: XskSockets.open(NEAR, mode="copy"))


def serve_through_proxy(hosts: nodes.Pair, python: str = sys.executable) -> None:
    """Serves 20 concurrent clients through proxy.py, and asserts that the peer learns their owner.

    The clients work in rounds: each sends its next packet once all have received their replies.
    """
    one, two = hosts
    one.namespace.ip("addr replace 198.51.100.1/32 dev lo")
    two.namespace.ip(f"route replace 198.51.100.1 via {one.address}")
    for host in hosts:
        host.namespace.exec(f"ethtool -K {DEVICE} tx off")
    # This listener only reserves a port number, which is then also free for UDP.
    backend = one.namespace.run(socket.create_server, ("127.0.0.1", 0))
    port = backend.getsockname()[1]
    with nodes.running(two) as other, backend, socket_in(one.namespace, "127.0.0.1", port) as echo:
        threading.Thread(target=echo_all, args=(echo,), daemon=True).start()
        words = ("proxy.py", str(one.config), "198.51.100.1:443", f"127.0.0.1:{port}")
        # The host's TCP service has no server, and Ctrl-C ends the proxy while it has clients.
        may_log = ("no program listens on tcp", "leaving with sessions")
        with (
            running(one.namespace, *words, python=python, may_log=may_log) as proxy,
            ExitStack() as stack,
        ):
            assert proxy.stdout is not None
            assert proxy.stdout.readline() == "ready\n", "the program's output is its own"
            clients = [
                stack.enter_context(socket_in(two.namespace, two.address)) for _ in range(20)
            ]
            for round_number in range(COUNT):
                for client in clients:
                    client.sendto(str(round_number).encode(), ("198.51.100.1", 443))
                assert {int(client.recv(64)) for client in clients} == {round_number}
            for _ in range(1100):  # These need more descriptors than the usual soft limit.
                with socket_in(two.namespace, two.address) as once:
                    once.sendto(b"once", ("198.51.100.1", 443))
                    assert once.recv(64) == b"once"

            def is_kept(client: socket.socket) -> bool:
                client.sendto(b"again", ("198.51.100.1", 443))
                assert client.recv(64) == b"again"
                return other.owner(Session.udp(client.getsockname(), "198.51.100.1:443")) == 1

            wait_for(lambda: all(list(map(is_kept, clients))), "the sessions", poll_s=0.2)
        with socket_in(one.namespace, "127.0.0.1") as last:
            last.sendto(b"", ("127.0.0.1", port))  # An empty datagram ends the echo thread.


def socket_in(namespace: Namespace, address: str, port: int = 0) -> socket.socket:
    """Returns a bound UDP socket in the namespace."""
    made = namespace.run(socket.socket, socket.AF_INET, socket.SOCK_DGRAM)
    made.settimeout(WAIT_TIMEOUT_S)
    made.bind((address, port))
    return made


def echo_all(echo: socket.socket) -> None:
    """Echoes each datagram until an empty datagram arrives."""
    echo.settimeout(None)
    while (packet := echo.recvfrom(64))[0]:
        echo.sendto(*packet)


def run_unprivileged(python: str, folder: Path) -> None:
    """Runs the benchmark and the property tests, with `folder` as the working directory."""
    words = [[str(EXAMPLES / "lookup.py"), "1000"], ["-m", "pytest", "-q", "test_headers.py"]]
    shutil.copy(EXAMPLES / "test_headers.py", folder)  # pytest reads parent folders' settings.
    timed, tested = (
        subprocess.run(
            [python, *arguments], cwd=folder, capture_output=True, text=True, check=False
        )
        for arguments in words
    )
    assert re.fullmatch(r"[\d.]+ ns per lookup among 1,000 sessions\n", timed.stdout), timed.stderr
    assert tested.returncode == 0, tested.stdout
