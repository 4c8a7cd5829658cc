# SPDX-License-Identifier: BSD-2-Clause
"""Tests that `async with` closes each kind of AF_XDP socket."""

import asyncio

import pytest

import pyxdp_gossip as xg
from tests.kernel.xsk_link import FAR, make_pair

OPENERS = {
    "XskSocket": lambda: xg.XskSocket.open(FAR, 0, udp=7),
    "XskSockets": lambda: xg.XskSockets.open(FAR, udp=7),
    "UdpSocket": lambda: xg.UdpSocket.open(FAR, 7, address="10.9.0.7"),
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
