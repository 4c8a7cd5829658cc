# SPDX-License-Identifier: BSD-2-Clause
"""Tests examples/director.py with crafted frames on a veth. A backend's id ends its MAC address."""

import mmap
import os
import re
import runpy
import signal
import sys
from argparse import Namespace
from array import array
from collections import Counter
from contextlib import ExitStack, contextmanager
from itertools import count, islice
from pathlib import Path
from subprocess import PIPE, STDOUT, Popen

import pytest
from scapy.layers.inet import ICMP, IP, TCP
from scapy.layers.l2 import Ether

import pyxdp_gossip as xg
from tests.kernel.dataplane_fixture import own_namespaces
from tests.kernel.xsk_link import FAR, NEAR, make_pair
from tests.numbered import CLIENT_PORT, CLIENTS, PORT, SERVICES, VIPS, ack, key, syn
from tests.waiting import WAIT_TIMEOUT_S
from tools.paths import ROOT

SYN, RST, ACK = 0x02, 0x04, 0x10
CHUNK = 200  # The frames that are sent before their results are read.


class Wire(ExitStack):
    """A director at the far end of a veth, and sockets at the near end."""

    def __init__(self, folder, backends, *options, queues=1, family=4, frames=512):
        super().__init__()
        self._file, path = folder / "backends.txt", folder / "table"
        self._write(backends)
        pair = make_pair(self.enter_context(own_namespaces()), queues)
        self.near = self.enter_context(
            pair.near.run(lambda: xg.XskSockets.open(NEAR, frames=frames))
        )
        service = str(SERVICES[family == 6]).split()[1]
        argv = [sys.executable, ROOT / "examples/director.py", FAR, "10.8.0.1", service, self._file]
        argv += [f"--table={path}", *options]
        self.process = self.enter_context(
            pair.far.run(lambda: Popen(argv, stdout=PIPE, stderr=STDOUT, text=True))
        )
        self.callback(self.process.kill)
        assert self.process.stdout.readline() == "ready\n"
        self.table = self.enter_context(xg.SessionTable.open(path, family, read_only=True))

    def _write(self, accepting, draining=()):
        lines = [
            f"{host} 10.8.1.{host} 02:00:00:00:00:{host:02x} {'drain' * (host in draining)}\n"
            for host in (*accepting, *draining)
        ]
        self._file.write_text("".join(lines))

    def reload(self, accepting, draining=()):
        self._write(accepting, draining)
        self.process.send_signal(signal.SIGHUP)
        assert self.process.stdout.readline() == "reloaded\n"

    def backends_of(self, frames):
        """Sends frames, and returns the backend that each reaches."""
        found = []
        for at in range(0, len(frames), CHUNK):
            sent = self.near[at // CHUNK % len(self.near)].send(frames[at : at + CHUNK])
            found += [packet[5] for packet in islice(self.near.packets(WAIT_TIMEOUT_S), sent)]
        assert len(found) == len(frames)
        return found

    @contextmanager
    def paused(self):
        self.process.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, self.process.pid, os.WSTOPPED)
        yield
        self.process.send_signal(signal.SIGCONT)


@pytest.mark.parametrize("queues", [4, pytest.param(64, marks=pytest.mark.slow)])
def test_director_spreads_the_clients_of_all_queues_over_100_backends(tmp_path, queues):
    with Wire(tmp_path, range(1, 101), queues=queues) as wire:
        shares = Counter(wire.backends_of([syn(4, number) for number in range(25_600)]))
        resident_pages = int(Path(f"/proc/{wire.process.pid}/statm").read_text().split()[1])
    assert len(shares) == 100
    assert 180 < min(shares.values()) <= max(shares.values()) < 330  # The hash has no random key.
    assert resident_pages * mmap.PAGESIZE < 256 << 20


@pytest.mark.parametrize(("family", "tag"), [(4, ""), (6, ""), (4, "8100 0007")])
def test_new_syn_selects_a_backend_anew_but_a_retransmitted_one_does_not(tmp_path, family, tag):
    def backends_of(flags, sequence):
        frames = [ack(family, number, flags, sequence=sequence) for number in range(100)]
        tagged = [frame[:12] + bytes.fromhex(tag) + frame[12:] for frame in frames]
        return set(wire.backends_of(tagged))

    with Wire(tmp_path, [2], family=family) as wire:
        assert backends_of(SYN, 1000) == {2}
        wire.reload([2, 3])
        assert backends_of(SYN, 1000) == backends_of(ACK, 1001) == {2}
        assert backends_of(SYN, 2000) == backends_of(ACK, 2001) == {2, 3}
        wire.reload([4], draining=[2, 3])
        assert backends_of(SYN, 2000) == {2, 3}
        assert backends_of(SYN, 3000) == {4}
        wire.reload([3])
        assert backends_of(SYN, 3000) == {3}


def test_icmp_error_without_an_entry_reaches_the_backend_of_its_connection(tmp_path):
    """A router hashes an error by its own addresses, so it may select another director."""
    error = (
        Ether(src="02:00:00:00:00:01", dst="02:00:00:00:00:02")
        / IP(src="192.0.2.1", dst=str(VIPS[4]))
        / ICMP(type=3)
    )
    ports = TCP(sport=PORT, dport=CLIENT_PORT)
    errors = [error / IP(src=str(VIPS[4]), dst=str(CLIENTS[4] + n)) / ports for n in range(20)]
    with Wire(tmp_path, [2, 3, 4]) as wire:
        reached = wire.backends_of(errors)
        assert len(wire.table) == 0
        assert reached == wire.backends_of([syn(4, number) for number in range(20)])


@pytest.mark.parametrize(("flags", "stored"), [(SYN, 50), (ACK, 50), (RST, 0), (RST | ACK, 0)])
def test_flood_leaves_half_of_the_table_to_real_connections(tmp_path, flags, stored):
    with Wire(tmp_path, [2], "--connections=100") as wire:
        wire.backends_of([ack(4, number, flags) for number in range(1000, 2000)])
        if flags != ACK:
            wire.backends_of([ack(4, number // 2, flags) for number in range(2000, 4000)])
        assert len(wire.table) == stored
        wire.backends_of(
            [frame for number in range(50) for frame in (syn(4, number), ack(4, number))]
        )
        assert all(key(4, number) in wire.table for number in range(50))


@contextmanager
def stepped_director(folder):
    """Yields the near socket, a director's `Upkeep`, and a function that forwards one burst."""
    example = runpy.run_path(str(ROOT / "examples/director.py"))
    (folder / "backends.txt").write_text("2 10.8.1.2 02:00:00:00:00:02\n")
    options = Namespace(interface=FAR, source="10.8.0.1", backends=folder / "backends.txt")
    places = memoryview(array("Q", bytes(16 * example["BURST"])))

    def step():
        left = director.forwarder.run(far, places, timeout_s=0.1)
        director.forward_remaining(far, places[: 2 * left])

    with ExitStack() as stack:
        pair = make_pair(stack.enter_context(own_namespaces()), 1)
        near = stack.enter_context(pair.near.run(xg.XskSockets.open, NEAR))
        far = stack.enter_context(pair.far.run(lambda: xg.XskSockets.open(FAR, frames=4096)))
        table = stack.enter_context(xg.SessionTable(4, sessions=100_000))
        backends = pair.far.run(example["Backends"], options)
        director = example["Director"](SERVICES[0], table, 90_000, backends)
        yield near, example["Upkeep"](director, 300), step


@pytest.mark.parametrize("flags", [SYN, ACK, RST])
def test_director_sheds_a_sustained_flood_and_nothing_else(tmp_path, monkeypatch, capsys, flags):
    """Twice as many packets arrive as the director assigns, whatever the machine's speed is."""
    monkeypatch.syspath_prepend(ROOT / "examples")
    known = ack(4, 0, payload=b"known")
    flood = (ack(4, number, flags) for number in count(1000))
    arrived, rounds = Counter(), 50
    with stepped_director(tmp_path) as (near, upkeep, step):

        def forward(frames):
            near.send(frames)
            step()
            payloads = [bytes(packet[-5:]) for packet in near.packets(0)]
            arrived.update(payload if payload.isalpha() else "flood" for payload in payloads)
            return len(payloads)

        forwarded = forward([known])
        for number in range(1, rounds + 1):
            other_kind = ack(4, number, ACK if flags == SYN else SYN, payload=b"other")
            forwarded = forward([*islice(flood, 100 + 2 * forwarded), known, other_kind])
        for _ in range(10):  # These steps empty the ring.
            forward([])
        upkeep.run()
    assert (arrived[b"known"], arrived[b"other"]) == (1 + rounds, rounds)
    assert arrived["flood"] > 2000
    assert re.fullmatch(r"overloaded: shed \d+ packets .*\n", capsys.readouterr().err)


def test_director_sheds_nothing_of_a_burst_that_its_ring_holds(tmp_path):
    with Wire(tmp_path, [2], queues=16, frames=4096) as wire:
        with wire.paused():  # With 16 queues, a ring of the director holds 2,048 frames.
            wire.near[0].send([syn(4, number) for number in range(2048)])
        assert sum(1 for _ in islice(wire.near.packets(WAIT_TIMEOUT_S), 2048)) == 2048
