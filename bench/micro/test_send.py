# SPDX-License-Identifier: BSD-2-Clause
"""Measures `XskSocket.send` on a veth. It needs root, for the network namespace."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from typing import Final

import pytest

import pyxdp_gossip as xg
from bench.harness.world import World, inside
from bench.micro.conftest import Timed
from bench.micro.test_frames import BURST, FIRST_PORT, frame

HOST: Final = "host"
FRAME: Final = frame(FIRST_PORT, 60)
PEER: Final = "AF_PACKET socket"
Senders = tuple[xg.XskSocket, socket.socket]


@pytest.fixture(scope="module")
def senders() -> Iterator[Senders]:
    """The veth's other end drops the frames, because they are for another MAC address."""
    with World(HOST) as world:
        world.ip(HOST, "link add near type veth peer name far")
        for device in ("near", "far"):
            world.ip(HOST, f"link set {device} up")
        with inside(world.namespace(HOST)):
            ours = xg.XskSocket.open("near", receive=False)
            theirs = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
        with ours, theirs:
            theirs.bind(("near", 0))
            yield ours, theirs


def test_one_frame(paired: Timed, senders: Senders) -> None:
    ours, theirs = senders
    paired("XskSocket.send, one frame", lambda: ours.send(FRAME), PEER, lambda: theirs.send(FRAME))


def test_burst(paired: Timed, senders: Senders) -> None:
    (ours, theirs), frames = senders, [FRAME] * BURST
    paired(
        f"XskSocket.send, {BURST} frames", lambda: ours.send(frames),
        PEER, lambda: sum(map(theirs.send, frames)),
        items=BURST, unit="frame",
    )  # fmt: skip
