# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the benchmarks' sender sends the same frames with live frames and with AF_XDP."""

from __future__ import annotations

import ctypes
import errno
import os
import socket
import threading
from collections.abc import Iterator
from contextlib import closing

import pytest

from bench.harness import programs
from bench.harness.world import World
from bench.veth import sender
from bench.veth.link import FIRST_CLIENT, HOST, HOST_DEVICE, SENDER, SENDER_DEVICE, make_frame
from bench.veth.sender import LIVE, XSK, Sender
from pyxdp_gossip.linux.bpf import libbpf
from pyxdp_gossip.linux.bpf.libbpf import BpfObject
from tests.waiting import WAIT_TIMEOUT_S

QUEUES = 2
SESSIONS, STATE = 1 << 12, 0xFFFFFFF0
COMPARED = 200  # This many frames make several batches.
SOURCES = {4: slice(26, 36), 6: slice(22, 56)}  # From the source address to the source port.
ETHERTYPES = {4: 0x0800, 6: 0x86DD}


@pytest.fixture
def world() -> Iterator[World]:
    """Yields a world with a two-queue veth between the sender's namespace and a host."""
    with World(SENDER, HOST) as made:
        queues = f"numtxqueues {QUEUES} numrxqueues {QUEUES}"
        peer = f"peer name {HOST_DEVICE} {queues} netns {made.namespace(HOST)}"
        made.ip(SENDER, f"link add {SENDER_DEVICE} {queues} type veth {peer}")
        for short, device in ((SENDER, SENDER_DEVICE), (HOST, HOST_DEVICE)):
            made.ip(short, f"link set {device} up")
        yield made


@pytest.fixture
def traffic() -> Iterator[BpfObject]:
    with closing(programs.load("traffic")) as loaded:
        yield loaded


def prepared(world: World, traffic: BpfObject, cpu: int, family: int = 4) -> Sender:
    made = Sender(world.namespace(SENDER), traffic, cpu, QUEUES)
    index = world.call(SENDER, socket.if_nametoindex, SENDER_DEVICE)
    frame, ip_sum = make_frame(family)
    made.prepare(index, SESSIONS, STATE, int(FIRST_CLIENT), frame, ip_sum)
    return made


def open_capture(ethertype: int) -> socket.socket:
    found = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ethertype))
    found.bind((HOST_DEVICE, ethertype))
    found.settimeout(WAIT_TIMEOUT_S)
    return found


def test_both_methods_send_the_same_frames(
    world: World, traffic: BpfObject, monkeypatch: pytest.MonkeyPatch, family: int
) -> None:
    load = prepared(world, traffic, min(os.sched_getaffinity(0)), family)
    program, empty = traffic.program_fd("bench_send"), bytes(len(make_frame(family)[0]))
    runs = [libbpf.run_program(program, empty) for _ in range(COMPARED)]
    assert {run.action for run in runs} == {"redirect"}
    assert load.sent == COMPARED
    monkeypatch.setattr(sender, "send_method", lambda: XSK)
    load = prepared(world, traffic, min(os.sched_getaffinity(0)), family)
    with world.call(HOST, open_capture, ETHERTYPES[family]) as capture:
        load.start(interval_ns=10_000)  # This is slow enough for the capture socket's buffer.
        received = [capture.recv(2048) for _ in runs]
        load.stop()
    assert received == [run.frame for run in runs]
    assert len({frame[SOURCES[family]] for frame in received}) > COMPARED // 2, (
        "each of another session"
    )


@pytest.mark.parametrize("how", [LIVE, XSK])
def test_frame_comes_to_the_queue_of_its_senders_cpu(
    world: World, traffic: BpfObject, monkeypatch: pytest.MonkeyPatch, how: str
) -> None:
    if how == LIVE and sender.send_method() != LIVE:
        pytest.skip("this kernel refuses live frames")
    monkeypatch.setattr(sender, "send_method", lambda: how)
    index = world.call(HOST, socket.if_nametoindex, HOST_DEVICE)
    attached = programs.attached(traffic.program_fd("bench_sink_plain"), index)
    world.call(HOST, attached.__enter__)
    expected = [0] * QUEUES
    for cpu in sorted(os.sched_getaffinity(0))[:QUEUES]:
        load = prepared(world, traffic, cpu)
        load.start()
        load.wait(COMPARED, WAIT_TIMEOUT_S)
        load.stop()
        assert load.sent >= COMPARED
        expected[cpu % QUEUES] += load.sent
    lines = world.exec(HOST, f"ethtool -S {HOST_DEVICE}").split()
    counted = [int(lines[lines.index(f"rx_queue_{queue}_xdp_packets:") + 1]) for queue in (0, 1)]
    attached.__exit__(None, None, None)
    assert [bool(count) for count in counted] == [bool(count) for count in expected]
    assert all(count <= sent for count, sent in zip(counted, expected, strict=True))


def test_live_frames_are_sent_until_a_signal_ends_the_system_call(
    world: World, traffic: BpfObject, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls, called = [], threading.Event()

    def run_live(program_fd: int, frames: int, frame_len: int) -> None:
        calls.append((program_fd, frames))
        called.set()
        # Like the real system call, pause() returns when a signal arrives.
        ctypes.CDLL(None).pause()
        raise InterruptedError

    monkeypatch.setattr(sender, "send_method", lambda: LIVE)
    monkeypatch.setattr(programs, "run_live", run_live)
    load = prepared(world, traffic, min(os.sched_getaffinity(0)))
    load.start()
    assert called.wait(WAIT_TIMEOUT_S)
    load.stop()
    assert calls == [(traffic.program_fd("bench_send"), sender.CHUNK)]
    assert load.cpu_s == 0, "its thread is gone"


def test_send_error_is_raised_when_the_sender_is_stopped(
    world: World, traffic: BpfObject, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sender, "send_method", lambda: XSK)
    load = prepared(world, traffic, min(os.sched_getaffinity(0)))
    world.ip(SENDER, f"link del {SENDER_DEVICE}")
    load.start()
    with pytest.raises(OSError, match="sending by AF_XDP: No such device"):
        load.stop()


def test_only_eperm_selects_the_af_xdp_fallback(monkeypatch: pytest.MonkeyPatch) -> None:
    answers = [errno.EPERM, errno.EINVAL, 0]

    def run_live(program_fd: int, frames: int, frame_len: int) -> None:
        code = answers.pop(0)
        if code:
            raise OSError(code, os.strerror(code))

    monkeypatch.setattr(programs, "run_live", run_live)
    probe = sender.send_method.__wrapped__  # This bypasses the cached result.
    assert probe() == XSK
    with pytest.raises(OSError, match="Invalid argument"):
        probe()
    assert probe() == LIVE
