# SPDX-License-Identifier: BSD-2-Clause
"""Tests that `async with` and the end of a program close each kind of AF_XDP socket."""

import asyncio
import subprocess
import sys

import pytest

import pyxdp_gossip as xg
from tests.kernel.xsk_link import FAR, make_pair
from tests.waiting import wait_for

OPENERS = {
    "XskSocket": lambda: xg.XskSocket.open(FAR, 0, udp=7),
    "XskSockets": lambda: xg.XskSockets.open(FAR, udp=7),
    "UdpSocket": lambda: xg.UdpSocket.open(FAR, 7, address="10.9.0.7"),
}
LEFT_OPEN = {
    "XskSockets": f"xg.XskSockets.open({FAR!r}, udp=7)",
    "UdpSocket": f"xg.UdpSocket.open({FAR!r}, 7, address='10.9.0.7')",
}


@pytest.mark.parametrize("kind", OPENERS)
def test_async_with_closes_the_socket_and_detaches_its_program(netns, kind):
    pair = make_pair(netns, queues=2)
    opened = pair.far.run(OPENERS[kind])

    async def main():
        async with opened as entered:
            assert entered is opened
            assert "xdp" in pair.far.ip(f"link show {FAR}")

    asyncio.run(main())
    with pytest.raises(ValueError, match="closed"):
        opened.fileno()
    assert "xdp" not in pair.far.ip(f"link show {FAR}")


@pytest.mark.parametrize("call", LEFT_OPEN.values(), ids=LEFT_OPEN)
def test_program_that_ends_with_an_open_socket_prints_nothing_and_detaches(netns, call):
    pair = make_pair(netns, queues=2)
    command = [sys.executable, "-c", f"import pyxdp_gossip as xg; kept = {call}"]
    done = pair.far.run(lambda: subprocess.run(command, capture_output=True, text=True))
    assert (done.returncode, done.stderr) == (0, "")
    wait_for(lambda: "xdp" not in pair.far.ip(f"link show {FAR}"), "the program's detachment")
