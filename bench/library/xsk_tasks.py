# SPDX-License-Identifier: BSD-2-Clause
"""Measures the packet rate of one AF_XDP queue, in kpps.

Usage: `python -m bench.library.xsk_tasks METHOD TASK MODE INTERFACE SECONDS`

Each measurement runs in its own process. METHOD selects the API, and every method supports the same
tasks: receive and drop packets, send 60-byte frames, or send back the received packets. A fourth
task, "take", reports the time of receiving alone, in nanoseconds per packet. That task reads
packets that already wait in a full ring, so that neither the sender nor the kernel is measured.
"""

from __future__ import annotations

import ctypes
import os
import statistics
import sys
import time
from array import array
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import cycle, islice, repeat
from typing import Final

from bench.harness import programs
from pyxdp_gossip import Umem, XskProgram, XskSocket
from pyxdp_gossip.linux.bpf.libbpf import BpfMap
from pyxdp_gossip.linux.bpf.libxdp import ffi, lib
from pyxdp_gossip.linux.netlink import link

TASKS: Final = ("receive", "send", "send back", "take")
BURST: Final = 64
MOVED: Final = 1024  # The number of packets between two reads of the clock.
WARM_UP_S: Final = 0.3
SAMPLES_MIN: Final = 9
POLL_S: Final = 0.001
FRAME: Final = bytes.fromhex("ffffffffffff 020000000001 88b5").ljust(60, b"\0")

Move = Callable[[], int]
"""A function that receives or sends some packets, and returns how many."""
Opened = Iterator[tuple[Move, int]]
"""Yields a `Move` function and the file descriptor of its socket."""


@contextmanager
def plain_c(task: str, mode: str, interface: str) -> Opened:
    """Does the task with a plain C loop over libxdp."""
    library = ctypes.CDLL(str(programs.plain_tasks()), use_errno=True)
    library.plain_open.restype = ctypes.c_void_p
    with XskProgram(interface) as program:
        opened = library.plain_open(interface.encode(), mode == "zero-copy")
        if not opened:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
        loop = ctypes.c_void_p(opened)
        xsks: BpfMap = program._object.maps["xsks"]
        xsks.update(bytes(4), library.plain_fd(loop).to_bytes(4, sys.byteorder))
        number = 0 if task == "take" else TASKS.index(task)
        fd = library.plain_fd(loop)
        try:
            yield lambda: int(library.plain_move(loop, number, MOVED)), fd
        finally:
            xsks.delete(bytes(4))
            library.plain_close(loop)


@contextmanager
def packets(task: str, mode: str, interface: str) -> Opened:
    """Does the task packet by packet, with a memoryview for each packet."""
    with XskSocket.open(interface, 0, mode=mode) as socket:
        stream = socket.packets()

        def receive() -> int:
            for _packet in islice(stream, MOVED):
                pass
            return MOVED

        moves = {
            "send": lambda: socket.send(repeat(FRAME, MOVED)),
            "send back": lambda: socket.send(islice(stream, MOVED)),
        }
        yield moves.get(task, receive), socket.fd


@contextmanager
def bursts(task: str, mode: str, interface: str) -> Opened:
    """Does the task in bursts: with `receive_into`, `send_from`, or a 2-D buffer of frames."""
    descriptors = array("Q", bytes(16 * BURST))
    table = memoryview(FRAME * MOVED).cast("B", [MOVED, len(FRAME)])
    with XskSocket.open(interface, 0, mode=mode) as socket:
        view = memoryview(descriptors)
        moves = {
            "send": lambda: socket.send(table),
            "send back": lambda: socket.send_from(view[: 2 * socket.receive_into(descriptors)]),
        }
        yield moves.get(task, lambda: socket.receive_into(descriptors)), socket.fd


@contextmanager
def rings(task: str, mode: str, interface: str) -> Opened:
    """Does the task directly on the four rings, with arrays of descriptors."""
    with XskProgram(interface) as program, Umem() as umem:
        socket = XskSocket(umem, interface, mode=mode, fill_size=4096)
        half = umem.frames // 2
        socket.fill.reserve(half)
        socket.fill.write([number * umem.frame_size for number in range(half)])
        socket.fill.submit(half)
        program.add(socket)
        found, done = array("Q", bytes(16 * BURST)), array("Q", bytes(8 * BURST))
        upper = [(half + number) * umem.frame_size for number in range(half)]
        for address in upper:
            umem.frame(address, len(FRAME))[:] = FRAME
        words = array("Q", (word for address in upper for word in (address, len(FRAME))))
        chunks = cycle([words[at : at + 2 * BURST] for at in range(0, len(words), 2 * BURST)])
        sending = 0

        def refill(addresses: array[int]) -> None:
            if addresses:
                socket.fill.reserve(len(addresses))
                socket.fill.write(addresses)
                socket.fill.submit(len(addresses))

        def receive() -> int:
            count = socket.rx.peek_into(found)
            refill(found[: 2 * count : 2])
            socket.rx.release(count)
            if not count:
                socket.wait()
            return count

        def complete() -> int:
            socket.wakeup()
            count = socket.completion.peek_into(done)
            socket.completion.release(count)
            return count

        def transmit(descriptors: array[int], count: int) -> int:
            socket.tx.reserve(count)
            socket.tx.write(descriptors)
            socket.tx.submit(count)
            return count

        def send() -> int:
            nonlocal sending
            sending -= complete()
            if sending + BURST > half or socket.tx.free < BURST:
                return 0
            sending += BURST
            return transmit(next(chunks), BURST)

        def send_back() -> int:
            refill(done[: complete()])
            count = socket.rx.peek_into(found) if socket.tx.free >= BURST else 0
            transmit(found[: 2 * count], count)
            socket.rx.release(count)
            return count

        yield {"send": send, "send back": send_back}.get(task, receive), socket.fd


METHODS: Final = {"plain C loop": plain_c, "packets": packets, "bursts": bursts, "rings": rings}


def rate(move: Move, seconds: float) -> float:
    """Returns the packets per second, measured after the first packet and a warm-up."""
    while not move():
        pass
    begin = time.perf_counter()
    while time.perf_counter() < begin + WARM_UP_S:
        move()
    moved, begin = 0, time.perf_counter()
    while (now := time.perf_counter()) < begin + seconds:
        moved += move()
    return moved / (now - begin)


def lost(fd: int) -> int:
    """Returns the number of packets that the kernel has dropped so far for lack of ring space."""
    found = ffi.new("struct xdp_statistics *")
    lib.xg_socket_statistics(fd, found)
    return int(found.rx_dropped + found.rx_ring_full)


def nanoseconds(move: Move, fd: int, seconds: float) -> float:
    """Returns the median nanoseconds to read one packet from a full ring."""
    move()
    times: list[float] = []
    until = time.perf_counter() + seconds
    while len(times) < SAMPLES_MIN or time.perf_counter() < until:
        before, moved = lost(fd), 0
        while lost(fd) == before:
            time.sleep(POLL_S)
        begin = time.perf_counter_ns()
        while moved < MOVED:
            moved += move()
        times.append((time.perf_counter_ns() - begin) / moved)
    return statistics.median(times)


def main(method: str, task: str, mode: str, interface: str, seconds: str) -> None:
    """Runs one measurement, and prints its result."""
    # Look up the interface first, so that a wrong name raises an error before anything is compiled.
    link(interface)
    with METHODS[method](task, mode, interface) as (move, fd):
        receive_ns = nanoseconds(move, fd, float(seconds)) if task == "take" else None
        print(receive_ns or rate(move, float(seconds)) / 1e3)


if __name__ == "__main__":
    main(*sys.argv[1:])
