# SPDX-License-Identifier: BSD-2-Clause
"""Calls the public AF_XDP, table and node API in any order, and closes objects at any moment.

A call may raise, but must not crash the interpreter. test_sanitized_native.py runs this file again
under AddressSanitizer.
"""

from __future__ import annotations

import copy
import gc
import signal
import threading
from array import array
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from itertools import islice
from typing import Any

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, rule, run_state_machine_as_test

import pyxdp_gossip as xg
from pyxdp_gossip.popbox.namespaces import inside
from tests.examples import examples
from tests.kernel import nodes
from tests.kernel.example_programs import ipv4
from tests.kernel.namespaces import Namespace
from tests.kernel.xsk_link import FAR, NEAR, payload

pytestmark = [
    pytest.mark.needs("namespaces", "btf", "cgroups"),
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore::RuntimeWarning", "ignore::ResourceWarning"),
    pytest.mark.timeout(method="thread"),  # The default method would share SIGALRM.
]
host, hosts = nodes.host, nodes.hosts
REFUSALS = (
    ValueError, TypeError, BufferError, OverflowError, RuntimeError, OSError, xg.GossipError
)  # fmt: skip
FRAMES = 16
SERVICES = ["198.51.100.1:443"]
NUMBERS = st.sampled_from([0, 1, 2, 7, 16, 60, 2048, 4096, 65535, -1, 1 << 32, 1 << 64])
DELAYS_S = st.floats(1e-5, 2e-3)
THREADS = {"signal": 0, "thread": 1, "two threads": 2}
WAYS = st.sampled_from(list(THREADS))


def attempt(call: Callable[..., Any], *arguments: Any) -> Any:
    with suppress(*REFUSALS):
        return call(*arguments)


def interrupt(work: Callable[[], Any], close: Callable[[], Any], way: str, delay_s: float) -> None:
    """Repeats `work` until `close` has run, in a signal handler or in other threads."""
    closed: list[None] = []

    def end(*_: object) -> None:
        attempt(close)
        closed.append(None)

    timers = [threading.Timer(delay_s, end) for _ in range(THREADS[way])]
    before = signal.signal(signal.SIGALRM, end)
    signal.setitimer(signal.ITIMER_REAL, 0 if timers else delay_s)
    for timer in timers:
        timer.start()
    while not closed:
        attempt(work)
    attempt(work)
    for timer in timers:
        timer.join()
    signal.signal(signal.SIGALRM, before)


class Liar(bytes):
    def __len__(self) -> int:
        return 60000


def echo_burst(socket: xg.XskSocket) -> None:
    places = array("Q", bytes(16 * FRAMES))
    socket.send_from(places[: 2 * socket.receive_into(places, 0)])


def misuse_rings(socket: xg.XskSocket) -> None:
    """Gives the kernel the same frame several times, behind the frame pool's back."""
    for ring, entry in ((socket.fill, 0), (socket.tx, (0, 60))):
        count = ring.reserve(4)
        ring.write([entry] * count)
        ring.submit(count)
    socket.wakeup()
    socket.rx.release(len(socket.rx.peek(1)))


SOCKET_CALLS = st.sampled_from([
    lambda socket: socket.send([payload(1)] * 200),
    lambda socket: socket.send([payload(2, 9000)] * 20),
    lambda socket: socket.send([payload(3), Liar(payload(4)), "text"]),
    lambda socket: socket.send(islice(socket.packets(0), 50)),
    lambda socket: list(islice(socket.packets(0), 50)),
    lambda socket: socket.wait(0),
    lambda socket: socket.statistics(),
    lambda socket: socket.completion.peek(4),
    lambda socket: socket.unregister(),
    lambda socket: bytes(socket.memory[:64]),
    echo_burst,
    misuse_rings,
])  # fmt: skip
ENDS = st.sampled_from([NEAR, FAR])


class Sockets(RuleBasedStateMachine):
    def __init__(self) -> None:
        super().__init__()
        self.cleanup = ExitStack()
        self.sockets: dict[str, xg.XskSocket] = {}
        self.packets: list[memoryview] = []

    def socket(self, end: str) -> xg.XskSocket:
        """Returns the socket at one end, which may have been closed."""
        if end not in self.sockets:
            self.open(end)
        return self.sockets[end]

    @rule(end=ENDS)
    def open(self, end: str) -> None:
        if end in self.sockets:
            self.sockets[end].close()
        self.sockets[end] = self.cleanup.enter_context(xg.XskSocket.open(end, 0, frames=FRAMES))

    @rule(end=ENDS, call=SOCKET_CALLS)
    def call(self, end: str, call) -> None:
        attempt(call, self.socket(end))

    @rule(end=ENDS, places=st.lists(st.integers(0, 2 * FRAMES * 4096), max_size=6))
    def send_from_anywhere(self, end: str, places: list[int]) -> None:
        attempt(self.socket(end).send_from, array("Q", places))

    @rule(end=ENDS)
    def keep_packets(self, end: str) -> None:
        attempt(lambda: self.packets.extend(islice(self.socket(end).packets(0), 4)))

    @rule()
    def use_kept_packets(self) -> None:
        for packet in self.packets:
            packet[:] = bytes(packet)
            attempt(copy.copy, packet.obj)
            attempt(lambda packet=packet: memoryview(type(packet.obj)()))
        self.packets.clear()
        gc.collect(0)

    @rule(end=ENDS, sent=st.integers(0, 70), more=st.sampled_from([[], [payload(6)], [b""]]))
    def close_in_a_generator(self, end: str, sent: int, more: list[bytes]) -> None:
        def frames() -> Iterator[bytes]:
            yield from [payload(5)] * sent
            socket.close()
            yield from more

        socket = self.socket(end)
        with pytest.raises(REFUSALS):
            socket.send(frames())

    @rule(end=ENDS, call=SOCKET_CALLS, way=WAYS, delay_s=DELAYS_S)
    def close_during_a_call(self, end: str, call, way: str, delay_s: float) -> None:
        socket = self.socket(end)
        interrupt(lambda: call(socket), socket.close, way, delay_s)

    @rule(way=WAYS, delay_s=DELAYS_S, closes_umem=st.booleans())
    def close_while_another_socket_binds(self, way: str, delay_s: float, closes_umem: bool) -> None:
        def bind() -> None:
            xg.XskSocket(umem, FAR, 1, any_mtu=True).close()

        with xg.Umem(FRAMES) as umem, xg.XskSocket(umem, NEAR, 1, any_mtu=True) as first:
            interrupt(bind, (umem if closes_umem else first).close, way, delay_s)

    def teardown(self) -> None:
        self.cleanup.close()


class Tables(RuleBasedStateMachine):
    """Two tables share one memory, which the program also overwrites."""

    def __init__(self) -> None:
        super().__init__()
        self.memory = bytearray(xg.SessionTable.required_bytes(4, 2))
        self.owners = xg.OwnerStates()
        self.owners.activate(1)
        self.tables = [xg.SessionTable(4, 2, self.owners, memory=self.memory) for _ in "ab"]
        self.tables.append(xg.SessionTable(6, 2, self.owners))

    @rule(
        index=st.integers(0, 2),
        name=st.sampled_from(["put", "put_burst", "mark_unowned"]),
        keys=st.binary(min_size=8, max_size=8) | st.binary(min_size=24, max_size=24) | st.binary(),
        number=st.just(1) | NUMBERS,
    )
    def write(self, index: int, name: str, keys: bytes, number: int) -> None:
        attempt(getattr(self.tables[index], name), keys, number)

    @rule(
        index=st.integers(0, 2),
        name=st.sampled_from(
            ["get", "remove", "fate_of", "find_burst", "keys_of", "sessions", "renew"]
        ),
        argument=st.just(1) | NUMBERS | st.binary(min_size=8, max_size=8) | st.binary(),
    )
    def read(self, index: int, name: str, argument: object) -> None:
        attempt(getattr(self.tables[index], name), argument)

    @rule(name=st.sampled_from(["activate", "void", "lose", "regain", "state"]), number=NUMBERS)
    def change_owner(self, name: str, number: int) -> None:
        attempt(getattr(self.owners, name), number)

    @rule(index=st.integers(0, 2), buckets=NUMBERS)
    def sweep(self, index: int, buckets: int) -> None:
        attempt(lambda: self.tables[index].sweep(buckets, 9, linger_ms=1, unowned_ms=1))

    @rule(at=st.integers(0, 160), data=st.binary(min_size=32, max_size=32))
    def overwrite_the_memory(self, at: int, data: bytes) -> None:
        self.memory[at : at + 32] = data
        attempt(self.memory.clear)

    @rule(
        indexes=st.tuples(st.integers(0, 2), st.integers(0, 2)),
        frames=st.lists(st.sampled_from([ipv4(1), Liar(ipv4(1)), b"", None]) | st.binary()),
    )
    def forward(self, indexes: tuple[int, int], frames: list[Any]) -> None:
        tables = [self.tables[index] for index in indexes]
        if forwarder := attempt(xg.Forwarder.build, 3, SERVICES, *tables, self.owners, {}):
            attempt(forwarder.forward, frames)
            for frame in frames:
                attempt(forwarder.fragments, frame)
                attempt(xg.explain, frame, forwarder)


NODE_CALLS = st.sampled_from([
    *nodes.CALLS, xg.Node.status, xg.Node.own_sessions, xg.Node.undrain, xg.Node.start,
    lambda node: node.explain(ipv4(1)),
    lambda node: node.find("203.0.113.9:51000"),
    lambda node: node.change_services(SERVICES, remove=True),
    lambda node: node.events().next_event(0),
])  # fmt: skip


def run(machine: Callable[[], RuleBasedStateMachine], runs: int, steps: int) -> None:
    chosen = settings(max_examples=examples(runs), stateful_step_count=steps)
    run_state_machine_as_test(machine, settings=chosen)


def test_sockets(netns: Callable[[str], Namespace]) -> None:
    namespace = netns("s")
    sizes = "mtu 9000 numrxqueues 2 numtxqueues 2"
    namespace.ip(f"link add {NEAR} {sizes} type veth peer name {FAR} {sizes}")
    for device in (NEAR, FAR):
        namespace.ip(f"link set {device} up")
    with inside(namespace.name):
        run(Sockets, runs=30, steps=20)


def test_tables() -> None:
    run(Tables, runs=200, steps=50)


def test_node(host) -> None:
    class Nodes(RuleBasedStateMachine):
        def __init__(self) -> None:
            super().__init__()
            self.node = nodes.node_of(host)
            self.node.start()

        @rule(call=NODE_CALLS)
        def call(self, call) -> None:
            attempt(call, self.node)

        @rule(call=NODE_CALLS, way=WAYS, delay_s=DELAYS_S)
        def stop_during_a_call(self, call, way: str, delay_s: float) -> None:
            interrupt(lambda: call(self.node), self.node.stop, way, delay_s)

        def teardown(self) -> None:
            self.node.stop()
            nodes.assert_nothing_is_left(host)

    with inside(host.namespace.name):
        run(Nodes, runs=8, steps=10)
