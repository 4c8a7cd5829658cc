# SPDX-License-Identifier: BSD-2-Clause
"""Tests the high-level AF_XDP API: sockets from `XskSocket.open`, which manage their frames."""

from __future__ import annotations

import asyncio
import os
import warnings
from array import array
from collections.abc import Callable, Iterator
from itertools import islice
from typing import Any

import numpy
import pytest

import pyxdp_gossip as xg
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.bpf import links
from tests.kernel.cases import full
from tests.kernel.namespaces import Namespace
from tests.kernel.xsk_link import FAR, NEAR, Pair, end, make_pair, number_of, payload, until
from tests.waiting import WAIT_TIMEOUT_S

FRAMES = 64  # Each socket has few frames, so that each frame is reused many times.
QUIET_S = 0.2


@pytest.fixture
def pair(netns: Callable[[str], Namespace]) -> Pair:
    return make_pair(netns, queues=1)


def opened(namespace: Namespace, device: str, **options: Any) -> xg.XskSocket:
    options = {"mode": "copy", "frames": FRAMES, **options}
    return namespace.run(lambda: xg.XskSocket.open(device, **options))


@pytest.fixture(params=["copy", full("skb"), full("auto")])
def sockets(pair: Pair, request: pytest.FixtureRequest) -> Iterator[tuple[xg.XskSocket, ...]]:
    """Yields an open socket at each end of the link."""
    with (
        opened(pair.near, NEAR, mode=request.param) as near,
        opened(pair.far, FAR, mode=request.param) as far,
    ):
        yield near, far


def test_packets_arrive_whole_and_in_order_while_frames_are_reused(
    sockets: tuple[xg.XskSocket, ...],
) -> None:
    near, far = sockets
    sent = [payload(number, 60 + number % 1400) for number in range(20 * FRAMES)]
    came: list[bytes] = []
    for first in range(0, len(sent), FRAMES // 2):
        assert near.send(sent[first : first + FRAMES // 2]) == FRAMES // 2
        packets = islice(far.packets(WAIT_TIMEOUT_S), FRAMES // 2)
        came += [bytes(packet) for packet in packets]
    assert came == sent
    assert far.statistics().lost == 0


def test_packet_may_be_changed_and_sent_back(sockets: tuple[xg.XskSocket, ...]) -> None:
    near, far = sockets
    for number in range(3 * FRAMES):
        near.send(payload(number))
        packet = next(far.packets(WAIT_TIMEOUT_S))
        packet[14:18] = (number + 1).to_bytes(4)
        far.send(packet)
        packet[14:18] = bytes(4)  # This has no effect, because send() copied the packet.
        assert number_of(next(near.packets(WAIT_TIMEOUT_S))) == number + 1


def test_packets_that_the_program_keeps_are_not_overwritten(
    sockets: tuple[xg.XskSocket, ...],
) -> None:
    near, far = sockets
    kept = []
    for number in range(FRAMES // 2):
        near.send(payload(number))
        kept.append(next(far.packets(WAIT_TIMEOUT_S)))
    part = kept[3][14:18]
    assert list(map(number_of, kept)) == list(range(FRAMES // 2))
    del kept[:]
    for number in range(3 * FRAMES):
        near.send(payload(number + 1000))
        assert number_of(next(far.packets(WAIT_TIMEOUT_S))) == number + 1000
    assert part == (3).to_bytes(4), "a part of a packet keeps its memory"


def test_holding_all_frames_raises_buffer_error(sockets: tuple[xg.XskSocket, ...]) -> None:
    near, far = sockets
    kept = []
    for number in range(FRAMES):
        near.send(payload(number))
        kept.append(next(far.packets(WAIT_TIMEOUT_S)))
    with pytest.raises(BufferError, match="the program holds all frames"):
        next(far.packets())
    assert list(map(number_of, kept)) == list(range(FRAMES))
    with pytest.raises(BufferError, match="the program holds all frames"):
        far.send(payload(0))
    kept.clear()
    near.send(payload(7))
    assert number_of(next(far.packets(WAIT_TIMEOUT_S))) == 7


def test_view_outlives_its_socket(pair: Pair) -> None:
    with opened(pair.near, NEAR) as near, opened(pair.far, FAR) as far:
        near.send(payload(5))
        packet = next(far.packets(WAIT_TIMEOUT_S))
        stream = far.packets()
    assert number_of(packet) == 5
    with pytest.raises(ValueError, match="closed"):
        next(stream)
    with pytest.raises(ValueError, match="closed"):
        far.send(packet)


@pytest.mark.parametrize("way", ["numpy", "array"])
def test_bursts_need_no_object_per_packet(sockets: tuple[xg.XskSocket, ...], way: str) -> None:
    near, far = sockets
    many = 16
    places: Any = (
        numpy.empty((many, 2), numpy.int64) if way == "numpy" else array("Q", bytes(16 * many))
    )
    table = numpy.frombuffer(b"".join(map(payload, range(many))), numpy.uint8).reshape(many, -1)
    for _ in range(5 * FRAMES // many):
        assert near.send(table) == many  # Each row is one frame.
        came = 0
        while came < many:
            count = far.receive_into(places, WAIT_TIMEOUT_S)
            flat = memoryview(places).cast("B").cast("q")
            for at, length in zip(flat[: 2 * count : 2], flat[1 : 2 * count : 2], strict=True):
                assert far.memory[at : at + length] == payload(came)
                came += 1
            back = places[:count] if way == "numpy" else places[: 2 * count]
            assert far.send_from(back) == count
        numbers = [number_of(packet) for packet in islice(near.packets(), many)]
        assert numbers == list(range(many))


def test_strided_array_views_are_sent_correctly(pair: Pair) -> None:
    table = numpy.arange(6 * 120, dtype=numpy.uint8).reshape(6, 120)
    with opened(pair.near, NEAR, receive=False) as near, opened(pair.far, FAR) as far:
        for part in (table[::2], table[:, 10:100], table[:, ::2], table[0], table[0, ::2]):
            rows = part if part.ndim == 2 else [part]
            assert near.send(part) == len(rows)
            assert [bytes(packet) for packet in islice(far.packets(), len(rows))] == [
                row.tobytes() for row in rows
            ]
        assert near.send(table[:0]) == 0


def test_send_from_accepts_only_frames_of_the_last_receive(
    sockets: tuple[xg.XskSocket, ...],
) -> None:
    near, far = sockets
    places = array("Q", bytes(64))
    near.send([payload(1), payload(2)])
    # The first call returns either both packets or only one.
    while far.receive_into(places, WAIT_TIMEOUT_S) != 1:
        near.send(payload(3)) if places[3] else None
        places = array("Q", bytes(16))
    at, length = places
    twice = [at, length, at, length]
    for wrong in ([at + 2048, length], [at, 4000], [1 << 40, 60], twice, [at, 0]):
        with pytest.raises(ValueError, match="last receive_into"):
            far.send_from(array("Q", wrong))
    assert far.send_from(places) == 1
    with pytest.raises(ValueError, match="already sent"):
        far.send_from(places)


@pytest.mark.parametrize(
    ("places", "said"),
    [
        (array("d", bytes(32)), "format 'd'"),
        (array("I", bytes(32)), "format 'I'"),
        (array("Q", bytes(24)), "3 items"),
        (array("Q"), "places is empty"),
        (numpy.empty((4, 2)), "numpy.int64"),
    ],
    ids=["floats", "32 bits", "half a pair", "nothing", "NumPy's default"],
)
def test_receive_into_refuses_unsuitable_arrays(pair: Pair, places: Any, said: str) -> None:
    with opened(pair.far, FAR) as far, pytest.raises(ValueError, match=said):
        far.receive_into(places, 0)


@pytest.mark.parametrize(
    ("frames", "error", "said"),
    [
        (b"short", ValueError, "5 bytes, expected 14..1522"),
        ([payload(0), bytes(1523)], ValueError, "1523 bytes"),
        ("text", TypeError, "a frame is str, expected bytes"),
        ([1, 2], TypeError, "a frame is int, expected bytes"),
        (numpy.zeros((2, 60)), ValueError, "8-byte items"),
    ],
    ids=["short", "long", "text", "numbers", "floats"],
)
def test_send_refuses_invalid_frames(
    pair: Pair, frames: Any, error: type[Exception], said: str
) -> None:
    with opened(pair.near, NEAR) as near, pytest.raises(error, match=said):
        near.send(frames)


def test_send_accepts_any_iterable_including_received_packets(pair: Pair) -> None:
    class Built:
        def __bytes__(self) -> bytes:
            return payload(3)

    with opened(pair.near, NEAR) as near, opened(pair.far, FAR) as far:
        near.send([payload(1), bytearray(payload(2)), Built()])
        assert far.send(islice(far.packets(), 3)) == 3
        assert [number_of(packet) for packet in islice(near.packets(), 3)] == [1, 2, 3]


def test_more_frames_than_fit_the_memory_are_sent_by_one_call(pair: Pair) -> None:
    many = 10 * FRAMES
    with opened(pair.near, NEAR, receive=False) as near, opened(pair.far, FAR, frames=4096) as far:
        assert near.send(map(payload, range(many))) == many
        assert [number_of(packet) for packet in islice(far.packets(), many)] == [*range(many)]


def test_packets_iterator_ends_after_its_timeout(pair: Pair) -> None:
    with opened(pair.near, NEAR) as near, opened(pair.far, FAR) as far:
        assert list(far.packets(0)) == []
        near.send([payload(1), payload(2)])
        assert [number_of(packet) for packet in far.packets(QUIET_S)] == [1, 2]
        assert far.receive_into(array("Q", bytes(16)), 0) == 0


def test_asyncio_awaits_packets_and_lets_other_tasks_run(pair: Pair) -> None:
    many = 300

    async def follow(near: xg.XskSocket, far: xg.XskSocket) -> None:
        others = 0

        async def other() -> None:
            nonlocal others
            while True:
                others += 1
                await asyncio.sleep(0)

        task = asyncio.create_task(other())
        came = []
        near.send(map(payload, range(many)))
        async for packet in far.packets():
            came.append(number_of(packet))
            if len(came) == many:
                break
        task.cancel()
        assert came == list(range(many))
        assert others >= many // 64
        asyncio.get_running_loop().call_later(QUIET_S, near.send, payload(7))
        assert number_of(await anext(far.packets())) == 7
        assert [packet async for packet in far.packets(QUIET_S)] == []

    with opened(pair.near, NEAR) as near, opened(pair.far, FAR, frames=1024) as far:
        asyncio.run(follow(near, far))


def test_each_queue_has_a_socket_and_one_loop_reads_them_all(
    netns: Callable[[str], Namespace],
) -> None:
    queues = 3
    pair = make_pair(netns, queues)
    with pair.far.run(lambda: xg.XskSockets.open(FAR, mode="copy", frames=FRAMES)) as sockets:
        assert [socket.queue for socket in sockets] == list(range(queues))
        for queue in range(queues):
            with opened(pair.near, NEAR, queue=queue, receive=False) as near:
                near.send([payload(10 * queue + number) for number in range(5)])
        came = sorted(number_of(packet) for packet in sockets.packets(QUIET_S))
        assert came == [10 * queue + number for queue in range(queues) for number in range(5)]
        sockets[0].close()
        assert attached(pair) == "native", "the others go on"
    assert attached(pair) is None


@pytest.mark.parametrize(
    ("queues", "frames", "each"),
    [(16, None, 4096), (32, None, 2048), (64, None, 1024), (80, None, 1024), (32, 4096, 4096)],
)
def test_queues_share_128_mib_unless_frames_are_given(
    netns: Callable[[str], Namespace], queues: int, frames: int | None, each: int
) -> None:
    pair = make_pair(netns, queues)
    with pair.far.run(lambda: xg.XskSockets.open(FAR, frames=frames)) as sockets:
        assert [socket._umem.size for socket in sockets] == [each * 2048] * queues
        with opened(pair.near, NEAR, queue=queues - 1, receive=False) as near:
            near.send([payload(number) for number in range(500)])
        assert len(list(sockets.packets(QUIET_S))) == 500, "a program can hold this many"


def attached(pair: Pair) -> str | None:
    return pair.far.run(lambda: links.attached_mode(netlink.link(FAR).index))


def test_socket_needs_a_choice_among_several_queues(netns: Callable[[str], Namespace]) -> None:
    pair = make_pair(netns, 2)
    with pytest.raises(xg.HostError, match=f"{FAR} has 2 RX queues.*XskSockets.open"):
        opened(pair.far, FAR)
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        opened(pair.far, FAR, queue=1).close()
        opened(pair.far, FAR, receive=False).close()
    with pytest.raises(xg.HostError, match=r"no such queue.* 0\.\.1"):
        opened(pair.far, FAR, queue=2)
    assert attached(pair) is None, "the program goes if no socket can be made"


def test_socket_for_sending_leaves_the_hosts_packets_alone(pair: Pair) -> None:
    with opened(pair.far, FAR, receive=False) as far:
        assert attached(pair) is None
        with pytest.raises(ValueError, match="opened with receive=False"):
            far.packets()
        with pytest.raises(ValueError, match="opened with receive=False"):
            far.receive_into(array("Q", bytes(16)))


def test_another_xdp_program_is_named(pair: Pair) -> None:
    def taken() -> None:
        with xg.XskProgram(FAR), pytest.raises(xg.HostError, match=": xg_to_socket"):
            xg.XskSocket.open(FAR)

    pair.far.run(taken)


@pytest.mark.parametrize("frames", [0, 7, 65537])
def test_number_of_frames_that_cannot_work_is_refused(pair: Pair, frames: int) -> None:
    with pytest.raises(ValueError, match=f"frames is {frames}, expected 8..65536"):
        opened(pair.far, FAR, frames=frames)


def test_lost_packets_are_reported_on_close(pair: Pair) -> None:
    with opened(pair.near, NEAR) as near:
        far = opened(pair.far, FAR)
        near.send(map(payload, range(FRAMES)))  # Only half of the frames are used for receiving.
        until(lambda: far.statistics().lost == FRAMES // 2)
        said = f"{FAR}, queue 0: {FRAMES // 2} packets were lost, because the program"
        with pytest.warns(RuntimeWarning, match=said):
            far.close()


def test_deleted_interface_raises_on_receive_and_send(pair: Pair) -> None:
    with opened(pair.far, FAR) as far:
        pair.near.ip(f"link del {NEAR}")
        with pytest.raises(xg.HostError, match="the interface is gone"):
            next(far.packets())
        with pytest.raises(xg.HostError, match="the interface is gone"):
            far.send(payload(1))


def test_link_that_is_down_raises_on_send_and_warns_on_open(pair: Pair) -> None:
    with opened(pair.far, FAR) as far:
        pair.far.ip(f"link set {FAR} down")
        with pytest.raises(xg.HostError, match="no carrier"):
            far.send(payload(1))
        pair.far.ip(f"link set {FAR} up")
        pair.near.ip(f"link set {NEAR} down")
    with pytest.warns(RuntimeWarning, match=f"{FAR} is down"):
        opened(pair.far, FAR).close()


def test_socket_without_references_is_closed(pair: Pair) -> None:
    with pytest.warns(ResourceWarning, match="unclosed AF_XDP socket"):
        opened(pair.far, FAR)
    assert attached(pair) is None


def test_child_leaves_the_parents_socket_alone(pair: Pair) -> None:
    with opened(pair.near, NEAR) as near, opened(pair.far, FAR) as far:
        near.send([payload(1), payload(2)])
        held, stream = next(far.packets(WAIT_TIMEOUT_S)), far.packets()
        child = os.fork()
        if not child:
            refused = 0
            for call in (far.packets, lambda: next(stream), lambda: far.send(payload(3))):
                try:
                    call()
                except RuntimeError:
                    refused += 1
            del held
            far.close()
            os._exit(refused)
        _, status = os.waitpid(child, 0)
        assert os.waitstatus_to_exitcode(status) == 3
        assert attached(pair) == "native"
        assert number_of(next(stream)) == 2
        assert number_of(held) == 1


def test_low_level_socket_refuses_the_high_level_calls(pair: Pair) -> None:
    with end(pair.far, FAR, mode="copy") as far:
        for call in (far.socket.packets, lambda: far.socket.send(payload(1))):
            with pytest.raises(ValueError, match=r"XskSocket\.open"):
                call()


def test_waiting_with_an_empty_fill_ring_warns(pair: Pair) -> None:
    def wait() -> None:
        with xg.XskProgram(FAR) as program, xg.Umem(64) as umem:
            socket = xg.XskSocket(umem, FAR, mode="copy")
            program.add(socket)
            with pytest.warns(RuntimeWarning, match="the fill ring is empty"):
                socket.wait(0)

    pair.far.run(wait)
