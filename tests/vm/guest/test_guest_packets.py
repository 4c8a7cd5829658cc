# SPDX-License-Identifier: BSD-2-Clause
"""Tests `XskSocket.open()` on a driver with zero-copy, and compares its speed with plain C."""

from __future__ import annotations

import threading
from array import array
from itertools import islice, repeat
from statistics import median
from typing import Any

import pytest

from bench.harness.machine import interleaved_order, paired
from bench.library import xsk_tasks
from pyxdp_gossip import HostError, XskSocket
from tests.kernel.xsk_link import FAR, NEAR, Pair, payload

FRAMES = 1000
BURST = 50
ROUNDS = 5
SECONDS = 0.5


@pytest.mark.core
def test_packets_go_there_and_back_in_zero_copy_mode(pair: Pair) -> None:
    """One end handles the packets one by one. The other returns them in bursts without a copy."""
    with (
        pair.near.run(lambda: XskSocket.open(NEAR, 0, mode="zero-copy")) as near,
        pair.far.run(lambda: XskSocket.open(FAR, 0, mode="zero-copy")) as far,
    ):
        places = array("Q", bytes(16 * BURST))
        for first in range(0, FRAMES, BURST):
            frames = [payload(n, 60 + n % 1400) for n in range(first, first + BURST)]
            near.send(frames)
            back = 0
            while back < BURST:
                count = far.receive_into(places)
                back += far.send_from(places[: 2 * count])
            assert [bytes(packet) for packet in islice(near.packets(), BURST)] == frames
        for end in (near, far):
            assert end.statistics().lost == 0


def test_auto_is_zero_copy_only_if_the_host_needs_no_frames_of_the_socket(pair: Pair) -> None:
    def mode_of(**how: Any) -> str:
        with pair.near.run(lambda: XskSocket.open(NEAR, 0, **how)) as socket:
            return str(socket.mode)

    assert [mode_of(), mode_of(udp=53), mode_of(receive=False)] == ["zero-copy", "copy", "copy"]
    assert mode_of(udp=53, mode="zero-copy") == "zero-copy"
    with pytest.raises(HostError, match=r" 256 .*frames=512"):
        mode_of(udp=53, mode="zero-copy", frames=256)


@pytest.mark.parametrize("task", ["receive", "send", "send back"])
def test_python_socket_rate_is_measured_against_plain_c(pair: Pair, task: str) -> None:
    """`pytest -rP` shows the rates. The CPU is emulated, so the test sets no minimum speed."""
    stopping = threading.Event()

    def send() -> None:
        with XskSocket.open(NEAR, 0, receive=False, mode="zero-copy") as near:
            while not stopping.is_set():
                near.send(repeat(payload(0), BURST))

    def measure(method: str) -> float:
        with xsk_tasks.METHODS[method](task, "zero-copy", FAR) as (move, _fd):
            return xsk_tasks.rate(move, SECONDS)

    found: dict[str, list[float]] = {method: [] for method in xsk_tasks.METHODS}
    sender = threading.Thread(target=pair.near.run, args=(send,))
    sender.start()
    try:
        for method in interleaved_order(list(found), ROUNDS):
            found[method].append(pair.far.run(measure, method))
    finally:
        stopping.set()
        sender.join()
    for method, rates in found.items():
        ratio = paired(rates, "C", found["plain C loop"])["ratio"]
        print(f"{task}, {method}: {median(rates):,.0f} packets/s, {ratio:.2f} of C")
        assert min(rates) > 0
