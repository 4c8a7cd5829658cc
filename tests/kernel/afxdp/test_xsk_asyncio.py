# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the streams can be cancelled and closed, under asyncio and uvloop."""

import asyncio
import socket
import threading
from array import array

import pytest
import uvloop
from scapy.layers.inet import IP, UDP
from scapy.layers.l2 import Ether

import pyxdp_gossip as xg
from tests.kernel.xsk_link import FAR, NEAR, make_pair
from tests.waiting import WAIT_TIMEOUT_S

ADDRESS = "10.9.0.7"
MAC = "02:00:00:00:00:07"
LINK = Ether(src="02:00:00:00:00:01", dst=MAC)
FRAME = bytes(LINK / IP(src="10.9.0.1", dst=ADDRESS) / UDP(sport=4000, dport=7) / bytes(20))


async def readable_bursts(opened):
    places = array("Q", bytes(16))
    while await opened.readable():
        if opened.receive_into(places, 0):
            yield places


STREAMS = {
    "XskSocket": (lambda: xg.XskSocket.open(FAR, 0, udp=7), lambda sock: sock.packets()),
    "XskSockets": (lambda: xg.XskSockets.open(FAR, udp=7), lambda sock: sock.packets()),
    "readable": (lambda: xg.XskSockets.open(FAR, udp=7), readable_bursts),
    "datagrams": (
        lambda: xg.UdpSocket.open(FAR, 7, address=ADDRESS),
        lambda sock: sock.datagrams(),
    ),
    "bursts": (lambda: xg.UdpSocket.open(FAR, 7, address=ADDRESS), lambda sock: sock.bursts()),
}


class Scene:
    """An open socket, and a sender at the other end of its link."""

    def __init__(self, pair, opened, stream, sender):
        self.pair, self.opened, self.sender = pair, opened, sender
        self.received = 0
        self._stream = stream

    async def read(self):
        async for item in self._stream(self.opened):
            self.received += len(item) if isinstance(item, list) else 1

    async def wait_received(self, count):
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            while self.received < count:
                await asyncio.sleep(0.001)


@pytest.fixture(params=STREAMS)
def scene(request, netns):
    pair, (opener, stream) = make_pair(netns, queues=2), STREAMS[request.param]
    pair.far.ip(f"link set {FAR} address {MAC}")
    with (
        pair.far.run(opener) as opened,
        pair.near.run(lambda: xg.XskSocket.open(NEAR, 0, receive=False)) as sender,
    ):
        yield Scene(pair, opened, stream, sender)


@pytest.fixture(params=[asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
def run(request):
    return request.param


async def turns(count):
    for _ in range(count):
        await asyncio.sleep(0)


def test_cancellation_at_any_turn_after_a_packet_loses_neither(scene, run):
    async def main():
        for number in range(100):
            task = asyncio.create_task(scene.read())
            await turns(3)
            scene.sender.send(FRAME)
            await turns(number % 5)
            task.cancel()
            await asyncio.wait([task], timeout=WAIT_TIMEOUT_S)
            assert task.cancelled()
        task = asyncio.create_task(scene.read())
        await scene.wait_received(100)
        task.cancel()

    run(main())
    assert scene.received == 100


def test_a_stream_that_always_has_packets_lets_a_timeout_end_it(scene, run):
    async def main():
        scene.sender.send([FRAME] * 500)
        async with asyncio.timeout(0.05):
            async for _ in scene._stream(scene.opened):
                scene.sender.send([FRAME] * (len(_) if isinstance(_, list) else 1))

    with pytest.raises(TimeoutError):
        run(main())


@pytest.mark.parametrize("by_thread", [False, True], ids=["by a task", "by a thread"])
def test_closing_ends_the_waiting_tasks_and_breaks_no_other_socket(scene, run, by_thread):
    async def main():
        loop = asyncio.get_running_loop()
        tasks = [asyncio.create_task(scene.read()) for _ in range(2)]
        await turns(5)
        if by_thread:
            closer = threading.Thread(target=scene.opened.close)
            closer.start()
            closer.join()
        else:
            scene.opened.close()
        pairs = [
            socket.socketpair(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) for _ in range(12)
        ]
        reads = [asyncio.create_task(loop.sock_recv(sock, 9)) for pair in pairs for sock in pair]
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            ends = await asyncio.gather(*tasks, return_exceptions=True)
            for sock in (sock for pair in pairs for sock in pair):
                sock.send(b"x")
            assert await asyncio.gather(*reads) == [b"x"] * len(reads)
        assert [type(end) for end in ends] == [ValueError] * 2
        for sock in (sock for pair in pairs for sock in pair):
            sock.close()

    run(main())
    assert "closed" in repr(scene.opened)


def test_socket_works_in_one_event_loop_after_another(scene, run):
    async def main(count):
        task = asyncio.create_task(scene.read())
        await turns(5)
        scene.sender.send(FRAME)
        await scene.wait_received(count)
        task.cancel()

    run(main(1))
    run(main(2))


def test_unread_packets_do_not_keep_the_event_loop_busy(scene):
    class CountingLoop(asyncio.SelectorEventLoop):
        iterations = 0

        def _run_once(self):
            self.iterations += 1
            super()._run_once()

    async def main():
        task = asyncio.create_task(scene.read())
        await turns(5)
        task.cancel()
        scene.sender.send(FRAME)
        await asyncio.sleep(0.2)
        assert asyncio.get_running_loop().iterations < 30

    with asyncio.Runner(loop_factory=CountingLoop) as runner:
        runner.run(main())


@pytest.mark.slow
@pytest.mark.linux61
def test_removal_of_the_interface_ends_a_waiting_task(scene, run):
    async def main():
        async with scene.opened, asyncio.timeout(WAIT_TIMEOUT_S):
            task = asyncio.create_task(scene.read())
            await turns(5)
            scene.pair.far.ip(f"link del {FAR}")
            await task

    with pytest.raises(xg.HostError, match="gone"):
        run(main())
