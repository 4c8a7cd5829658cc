# SPDX-License-Identifier: BSD-2-Clause
"""Tests `XskSocket.open` with jumbo frames, on lo, in promiscuous mode, and without root."""

from __future__ import annotations

import json
import os
import socket
import subprocess
import sys
from array import array
from collections.abc import Callable
from itertools import islice

import pytest

import pyxdp_gossip as xg
from tests.kernel.namespaces import Namespace, ping
from tests.kernel.xsk_link import FAR, NEAR, Pair, make_pair, payload
from tests.waiting import WAIT_TIMEOUT_S

UNPRIVILEGED = """
import ctypes, os, resource, sys
import pyxdp_gossip as xg
xg.XskSocket.open(sys.argv[1], receive=False, frames=8).close()  # This imports all modules.
resource.setrlimit(resource.RLIMIT_MEMLOCK, (8 << 20, 8 << 20))
libc, net_raw = ctypes.CDLL(None), 1 << 13
libc.prctl(8, 1, 0, 0, 0)  # PR_SET_KEEPCAPS
os.setuid(1_000_000 + os.getpid())
sys.meta_path.clear()  # Imports now fail, as they do if this user cannot read Python's folder.
word = ctypes.c_uint32
assert not libc.capset((word * 2)(0x20080522, 0), (word * 6)(net_raw, net_raw))
for frames in (None, None, 8 << 8, None):
    with xg.XskSocket.open(sys.argv[1], receive=False, frames=frames) as socket:
        socket.send(bytes(60))
xg.XskSocket.open(sys.argv[1], receive=False, frames=8 << 10)
"""
needs_multi_buffer = pytest.mark.needs(linux="6.6")


@pytest.fixture
def pair(netns: Callable[[str], Namespace]) -> Pair:
    made = make_pair(netns, queues=1)
    made.near.ip(f"link set {NEAR} mtu 9000")
    made.far.ip(f"link set {FAR} mtu 9000")
    return made


def frames_of(*lengths: int) -> list[bytes]:
    return [payload(0, 18) + os.urandom(length - 18) for length in lengths]


@needs_multi_buffer
@pytest.mark.parametrize("mode", ["auto", "skb"])
def test_jumbo_frames_are_sent_and_received_whole(pair: Pair, mode: str) -> None:
    with (
        pair.near.run(lambda: xg.XskSocket.open(NEAR, receive=False, frames=16)) as near,
        pair.far.run(
            lambda: xg.XskSocket.open(FAR, mode=mode, ether_type=0x88B5, frames=64)
        ) as far,
    ):
        for _ in range(20):  # Each frame of both sockets is used several times.
            frames = frames_of(60, 9014, 3840, 3841, 4096, 4097, 8192)
            near.send(frames)
            assert [bytes(packet) for packet in islice(far.packets(WAIT_TIMEOUT_S), 7)] == frames
        with pytest.raises(ValueError, match="9100 bytes"):
            near.send(bytes(9100))


@needs_multi_buffer
def test_bursts_of_jumbo_frames_are_received_and_sent_back(pair: Pair) -> None:
    frames, places = frames_of(*[9014, 60] * 100), array("Q", bytes(16 * 256))
    with (
        pair.near.run(lambda: xg.XskSocket.open(NEAR)) as near,
        pair.far.run(lambda: xg.XskSocket.open(FAR)) as far,
    ):
        near.send(frames)
        found: list[bytes] = []
        while len(found) < len(frames):
            count = far.receive_into(places, WAIT_TIMEOUT_S)
            burst = places[: 2 * count]
            pairs = zip(burst[::2], burst[1::2], strict=True)
            found += [bytes(far.memory[at : at + length]) for at, length in pairs]
            assert far.send_from(burst) == count > 0
        assert found == frames
        assert [
            bytes(packet) for packet in islice(near.packets(WAIT_TIMEOUT_S), len(frames))
        ] == frames


def test_socket_on_lo_receives_one_port(netns: Callable[[str], Namespace]) -> None:
    host = netns("l")
    with (
        host.run(lambda: xg.XskSocket.open("lo", udp=53)) as receiver,
        host.run(socket.socket, socket.AF_INET, socket.SOCK_DGRAM) as client,
    ):
        client.sendto(b"question", ("127.0.0.1", 53))
        assert bytes(next(receiver.packets(WAIT_TIMEOUT_S))).endswith(b"question")
        ping(host, "127.0.0.1")


def test_interface_is_promiscuous_only_on_request_and_while_open(pair: Pair) -> None:
    def promiscuity() -> int:
        return json.loads(pair.far.ip(f"-j -d link show {FAR}"))[0]["promiscuity"]

    for is_wanted in (False, True):
        with pair.far.run(lambda on=is_wanted: xg.XskSockets.open(FAR, promiscuous=on)):
            assert promiscuity() == is_wanted
        assert promiscuity() == 0


def test_default_socket_fits_the_usual_limit_on_locked_memory(pair: Pair) -> None:
    command = [sys.executable, "-c", UNPRIVILEGED, NEAR]
    done = pair.near.run(lambda: subprocess.run(command, capture_output=True, text=True))
    assert "register a UMEM of 32768 KiB" in done.stderr, "only the last, large one is refused"
    assert "raise `ulimit -l`" in done.stderr
