# SPDX-License-Identifier: BSD-2-Clause
"""Tests `Forwarder.run` on a veth. test_sanitized_native.py repeats it under ThreadSanitizer."""

import ctypes
import signal
import socket
import sys
import time
import warnings
from array import array
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from itertools import islice
from pathlib import Path

import pytest

import pyxdp_gossip as xg
from tests.kernel.xsk_link import FAR, NEAR, make_pair
from tests.numbered import OWNER, SERVICES, ack, fill, forwarder_on, key, syn, template_to
from tests.waiting import WAIT_TIMEOUT_S, wait_for

QUEUES, SESSIONS = 4, 100
SOL_XDP, XDP_MAX_TX_SKB_BUDGET = 283, 9
KNOWN = [ack(4, number) for number in range(SESSIONS)]
TEMPLATE = template_to(OWNER)


def places_for(count=256):
    return memoryview(array("Q", bytes(16 * count)))


class Link(ExitStack):
    """Sockets on all queues at both ends. The far ones forward, and have few frames to reuse."""

    def __init__(self, netns, mtu=1500):
        super().__init__()
        self.pair = pair = make_pair(netns, QUEUES)
        pair.near.ip(f"link set {NEAR} mtu {mtu}")
        pair.far.ip(f"link set {FAR} mtu {mtu}")
        self.near = self.enter_context(pair.near.run(lambda: xg.XskSockets.open(NEAR, frames=1024)))
        self.far = self.enter_context(pair.far.run(lambda: xg.XskSockets.open(FAR, frames=512)))
        self.table = fill(xg.SessionTable(sessions=10 * SESSIONS), range(SESSIONS))
        self.forwarder = forwarder_on(self.table)

    def expect(self, frames, template=TEMPLATE):
        arrived = islice(self.near.packets(WAIT_TIMEOUT_S), len(frames))
        assert sorted(map(bytes, arrived)) == sorted(map(template.apply, frames))

    def forwards_on_all_queues(self):
        for sender in self.near:
            sender.send(KNOWN)
        self.expect(KNOWN * QUEUES)

    @contextmanager
    def running(self, *runs):
        """Calls `run` in a thread for each (forwarder, socket). Only the close may end them."""
        with ThreadPoolExecutor(QUEUES) as threads:
            calls = [threads.submit(forwarder.run, far, places_for()) for forwarder, far in runs]
            with self.far:
                self.forwards_on_all_queues()
                yield
        for call in calls:
            with pytest.raises(ValueError, match="closed"):
                call.result()


@pytest.fixture
def link(netns):
    with Link(netns) as made:
        yield made


@pytest.mark.parametrize("room", [1, 3, 256])
def test_remaining_frames_of_all_queues_can_be_sent_or_dropped(link, room):
    places, new = places_for(room), {key(4, n): syn(4, n) for n in range(1000, 1000 + 80 * QUEUES)}
    for is_sent in [False] * 7 + [True]:  # The dropped frames outnumber those of a socket.
        for queue, sender in enumerate(link.near):
            sender.send([*KNOWN, *list(new.values())[queue::QUEUES]])
        seen = []
        while len(seen) < len(new):
            words = places[: 2 * link.forwarder.run(link.far, places)]
            frames = [
                link.far.memory[at : at + size]
                for at, size in zip(words[::2], words[1::2], strict=True)
            ]
            verdicts, keys = zip(*link.forwarder.remaining(), strict=True)
            assert (set(verdicts), [new[found] for found in keys]) == ({"passed_syn"}, frames)
            seen += keys
            if is_sent:
                link.table.put_burst(b"".join(keys), OWNER)
                link.forwarder.forward_in_place(link.far.memory, words)
                assert link.far.send_from(words) == len(keys)
        assert sorted(seen) == sorted(new)
        link.expect(KNOWN * QUEUES + list(new.values()) * is_sent)
    with pytest.raises(ValueError, match="already sent"):
        link.far.send_from(words)


def test_timeout_ends_the_run_although_frames_wait(link):
    assert link.forwarder.run(link.far, places_for(), 0.01) == 0
    link.near.send(KNOWN)
    assert link.far[0].wait(WAIT_TIMEOUT_S)
    assert link.forwarder.run(link.far, places_for(1), timeout_s=0) == 0
    assert link.forwarder.counters()["stray_forwarded"] == 1


@pytest.mark.parametrize("send_limit", [None, 32], ids=["as is", "before Linux 6.17"])
def test_frames_are_forwarded_while_another_thread_keeps_the_gil(link, monkeypatch, send_limit):
    """The functions of a PyDLL do not release the GIL, so no timing decides this test."""
    monkeypatch.setattr("pyxdp_gossip.afxdp.native_loop.CHECK_INTERVAL_S", 2 * WAIT_TIMEOUT_S)
    libc = ctypes.PyDLL(None)
    for far in link.far if send_limit else ():
        limit = ctypes.byref(ctypes.c_int(send_limit))
        libc.setsockopt(far.fileno(), SOL_XDP, XDP_MAX_TX_SKB_BUDGET, limit, 4)
    raw = link.enter_context(link.pair.near.run(socket.socket, socket.AF_PACKET, socket.SOCK_RAW))
    raw.bind((NEAR, 0))
    with link.running((link.forwarder, link.far)):
        link.callback(sys.setswitchinterval, sys.getswitchinterval())
        sys.setswitchinterval(2 * WAIT_TIMEOUT_S)
        stream, deadline = link.near.packets(), time.monotonic() + WAIT_TIMEOUT_S
        for _ in range(20):
            for frame in KNOWN:
                assert libc.send(raw.fileno(), frame, len(frame), 0) == len(frame)
            for _ in KNOWN:
                while stream.next_packet() is None:
                    assert time.monotonic() < deadline
                    libc.usleep(100)


def test_threads_miss_no_session_while_the_table_changes_grows_and_expires(link):
    table, total = link.table, link.forwarder
    runs = [(forwarder_on(table, predecessor=total), far) for far in link.far]
    with link.running(*runs):
        for number in range(1, 11):
            table.begin_growth(table.capacity // 6 * 2)
            table.remove_idle()
            for sender in link.near:
                fill(table, range(1000 * number, 1000 * number + 200))
                table.continue_growth(table.capacity)
                sender.send(KNOWN)
            table.finish_growth()
            forwarder_on(table, predecessor=total).counters()
            link.expect(KNOWN * QUEUES)
            table.remove_idle()
            link.forwards_on_all_queues()
    assert total.counters()["stray_forwarded"] == 21 * QUEUES * SESSIONS


def test_running_forwarder_and_socket_refuse_other_threads(link, monkeypatch):
    monkeypatch.setattr("pyxdp_gossip.afxdp.native_loop.CHECK_INTERVAL_S", WAIT_TIMEOUT_S)
    forwarder, places = link.forwarder, places_for()
    link.near.send(KNOWN)
    held = list(islice(link.far.packets(), SESSIONS))
    with link.running((forwarder, link.far)):
        for call in (
            lambda: forwarder.run(link.near, places, 0),
            lambda: forwarder.forward(KNOWN[:1]),
            lambda: forwarder.forward_in_place(bytearray(), places),
            lambda: forwarder.fragments(KNOWN[0]),
            lambda: forwarder.explain(KNOWN[0]),
            forwarder.remaining,
            lambda: forwarder_on(link.table).run(link.far[1], places, 0),
            lambda: link.far.receive_into(places, 0),
            lambda: link.far.send(KNOWN),
        ):
            with pytest.raises(RuntimeError, match=r"run\(\)"):
                call()
        held.clear()  # Their frames return to the socket's pool.
        link.forwards_on_all_queues()


def test_ctrl_c_ends_the_run_even_if_another_thread_gets_the_signal(link):
    def interrupt():
        link.forwards_on_all_queues()
        signal.raise_signal(signal.SIGINT)

    with ThreadPoolExecutor() as threads:
        threads.submit(interrupt)
        with pytest.raises(KeyboardInterrupt):
            link.forwarder.run(link.far, places_for())
    assert link.forwarder.run(link.far, places_for(), 0) == 0


def test_run_outlasts_a_link_flap_but_not_the_interface(link):
    link.near.send(KNOWN[0])
    assert link.far[0].wait(WAIT_TIMEOUT_S)
    link.pair.far.ip(f"link set {FAR} down")
    assert link.forwarder.run(link.far, places_for(), 0.01) == 0
    link.pair.far.ip(f"link set {FAR} up")
    assert link.forwarder.run(link.far, places_for(), 0) == 0
    link.expect(KNOWN[:1])
    link.pair.far.ip(f"link del {FAR}")
    with pytest.raises(xg.HostError):
        link.forwarder.run(link.far, places_for())


def test_close_does_not_wait_for_a_link_that_is_down(link):
    """A pool that waited would end with ETIMEDOUT, after a second for each queue."""
    for near, far in zip(link.near, link.far, strict=True):
        near.send(KNOWN[0])
        assert far.wait(WAIT_TIMEOUT_S)
    link.pair.far.ip(f"link set {FAR} down")
    link.forwarder.run(link.far, places_for(), 0)
    assert link.forwarder.counters()["stray_forwarded"] == QUEUES
    for far in link.far:
        far._frames.drain()


def test_queue_without_a_thread_causes_a_warning(link):
    for near in link.near:
        near.send(KNOWN[0])
    with warnings.catch_warnings(record=True, action="always") as caught:
        wait_for(lambda: link.forwarder.run(link.far[0], places_for(), 0.1) or caught, "a warning")
    assert "no thread receives the packets on the queues [1, 2, 3]" in str(caught[0].message)


def test_run_follows_an_enlarged_file_and_ends_when_the_table_closes(link, tmp_path):
    path = tmp_path / "table"
    fill(xg.SessionTable.open(path, sessions=SESSIONS), range(SESSIONS))
    with ThreadPoolExecutor(1) as threads, xg.SessionTable.open(path, read_only=True) as reader:
        call = threads.submit(forwarder_on(reader).run, link.far, places_for())
        link.forwards_on_all_queues()
        fill(xg.SessionTable.open(path, sessions=5000, grow=True), [1000])
        wait_for(lambda: f"{path} (deleted)" not in Path("/proc/self/maps").read_text(), "the move")
        link.near.send(ack(4, 1000))
        link.expect([ack(4, 1000)])
    with pytest.raises(ValueError, match="the table is closed"):
        call.result()


@pytest.mark.needs(linux="6.6")
def test_jumbo_frames_are_forwarded_or_remain_intact(netns):
    template, places = template_to(OWNER, mtu=9000), places_for()
    known, unknown = (
        [ack(4, n, payload=bytes([n]) * 8000) for n in numbers]
        for numbers in (range(30), range(200, 230))
    )
    with Link(netns, mtu=9000) as link:
        forwarder = xg.Forwarder.build(1, SERVICES, link.table, templates={OWNER: template})
        for _ in range(5):
            link.near.send([frame for both in zip(known, unknown, strict=True) for frame in both])
            remained = []
            while len(remained) < len(unknown):
                words = places[: 2 * forwarder.run(link.far, places[:16])]
                remained += [bytes(link.far.memory[at:][: words[1]]) for at in words[::2]]
            assert remained == unknown
            link.expect(known, template)


def test_frame_above_the_mtu_causes_a_warning(link):
    link.near.send([ack(4, 1, payload=bytes(1460)), syn(4, 1000)])
    with pytest.warns(RuntimeWarning, match="exceeds the MTU"), link.far:
        link.forwarder.run(link.far, places_for())


def test_wrong_arguments_are_refused(link):
    with pytest.raises(TypeError, match="expected XskSocket"):
        link.forwarder.run(FAR, places_for())
    for places in (places_for()[:0], bytearray(16)):
        with pytest.raises(ValueError, match="places"):
            link.forwarder.run(link.far, places)
