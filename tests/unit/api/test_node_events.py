# SPDX-License-Identifier: BSD-2-Clause
"""Tests a node's bounded event queue, which is read by iterating, awaiting or polling."""

from __future__ import annotations

import asyncio
import gc
import os
import select
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from pyxdp_gossip.api.events import EventQueue, EventsLost, EventStream, NodeEvent
from pyxdp_gossip.gossip.events import Synced, UnknownService

TIMEOUT_S = 60.0  # long enough for a loaded machine; these tests measure no time


def numbered(count: int) -> list[NodeEvent]:
    """Returns `count` distinct events."""
    return [UnknownService(host=1, records=number) for number in range(count)]


def no_check() -> None:
    """Does nothing, like the process check when it runs in the node's own process."""


def filled(count: int, **how: int) -> EventQueue:
    queue = EventQueue(**how)
    for event in numbered(count):
        queue.put(event)
    return queue


def is_readable(queue: EventQueue) -> bool:
    return select.select([queue], [], [], 0)[0] == [queue]


def test_events_come_in_order_and_the_stream_ends_when_closed() -> None:
    queue = filled(3)
    queue.close()
    stream = EventStream(queue, no_check)
    assert list(stream) == numbered(3)
    assert list(stream) == []
    assert stream.next_event() is stream.next_event(None) is None


def test_next_event_does_not_wait_by_default() -> None:
    stream = EventStream(filled(1), no_check)
    assert [stream.next_event(), stream.next_event(), stream.next_event(0.001)] == [
        *numbered(1), None, None,
    ]  # fmt: skip


def test_full_queue_keeps_the_newest_events_and_reports_the_loss() -> None:
    queue = filled(5, limit=2)
    stream = EventStream(queue, no_check)
    assert (stream.lost, stream.next_event()) == (3, EventsLost(3))
    queue.put(Synced(partial=False))
    queue.close()
    assert list(stream) == [EventsLost(1), numbered(5)[4], Synced(partial=False)]
    assert stream.lost == 4


def test_descriptor_is_readable_with_pending_events_or_after_close() -> None:
    queue = EventQueue(limit=2)
    assert not is_readable(queue)
    for event in numbered(3):
        queue.put(event)
    readable = []
    while is_readable(queue):
        readable.append(queue.get_nowait())
    assert readable == [EventsLost(1), *numbered(3)[1:]]
    queue.put(Synced(partial=True))
    queue.close()
    assert is_readable(queue)
    assert queue.get_nowait() == Synced(partial=True)
    assert is_readable(queue)
    assert queue.get_nowait() is None


def test_descriptor_is_closed_when_the_queue_is_collected() -> None:
    queue = EventQueue()
    descriptor = queue.fileno()
    assert os.fstat(descriptor)
    del queue
    gc.collect()
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(descriptor)


def test_threads_that_read_at_once_get_each_event_once() -> None:
    queue = EventQueue()
    with ThreadPoolExecutor(8) as threads:
        readers = [
            threads.submit(list, EventStream(queue, no_check)) for _ in range(8)
        ]  # fmt: skip
        for event in numbered(2000):
            queue.put(event)
        queue.close()
        shares = [reader.result(TIMEOUT_S) for reader in readers]
    assert Counter(event for share in shares for event in share) == Counter(numbered(2000))
    for share in shares:
        assert share == sorted(share, key=lambda event: event.records)  # type: ignore[union-attr]


async def collected(queue: EventQueue) -> list[NodeEvent]:
    return [event async for event in EventStream(queue, no_check)]


def test_tasks_that_read_at_once_get_each_event_once() -> None:
    queue = EventQueue()

    def write() -> None:
        for event in numbered(2000):
            queue.put(event)
        queue.close()

    async def main() -> list[list[NodeEvent]]:
        readers = asyncio.gather(*(collected(queue) for _ in range(5)))
        await asyncio.sleep(0)  # let all readers start waiting
        writer = threading.Thread(target=write)
        writer.start()
        shares = await readers
        writer.join()
        return shares

    shares = asyncio.run(asyncio.wait_for(main(), TIMEOUT_S))
    assert Counter(event for share in shares for event in share) == Counter(numbered(2000))


def test_cancelled_reader_consumes_no_event() -> None:
    queue = EventQueue()

    async def main() -> list[NodeEvent]:
        stream = EventStream(queue, no_check)
        given_up = asyncio.ensure_future(anext(stream))
        await asyncio.sleep(0)
        queue.put(Synced(partial=False))
        given_up.cancel()
        with pytest.raises(asyncio.CancelledError):
            await given_up
        queue.close()
        return await collected(queue)

    assert asyncio.run(asyncio.wait_for(main(), TIMEOUT_S)) == [Synced(partial=False)]


def test_queue_tolerates_a_closed_asyncio_loop() -> None:
    queue = EventQueue()
    loop = asyncio.new_event_loop()
    # This silences the report about the task that never finishes.
    loop.set_exception_handler(lambda loop, context: None)
    waiting = loop.create_task(anext(EventStream(queue, no_check)))  # type: ignore[arg-type]
    loop.call_soon(loop.stop)
    loop.run_forever()
    loop.close()
    queue.put(Synced(partial=False))
    assert queue.get_nowait() == Synced(partial=False)
    assert not waiting.done()


def test_stream_runs_the_process_check_before_every_access() -> None:
    queue = filled(1)

    def refuse() -> None:
        raise RuntimeError("not yours")

    stream = EventStream(queue, refuse)
    for use in (
        lambda: next(stream), stream.next_event, stream.fileno, lambda: stream.lost,
        lambda: asyncio.run(collected_by(stream)),
    ):  # fmt: skip
        with pytest.raises(RuntimeError, match="not yours"):
            use()
    assert queue.get_nowait() == numbered(1)[0]


async def collected_by(stream: EventStream) -> list[NodeEvent]:
    return [event async for event in stream]
