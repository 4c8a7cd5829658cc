# SPDX-License-Identifier: BSD-2-Clause
"""Tests that AsyncNode does not block the event loop, and that cancelling its calls is safe."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from pyxdp_gossip import AsyncNode, HostError, MemberChanged, Node
from pyxdp_gossip.agent import thread
from tests.kernel import nodes
from tests.kernel.agent_host import EVERYTHING, WAIT_TIMEOUT_S, AgentHost
from tests.kernel.nodes import QUIC4, Pair, assert_nothing_is_left, node_of, running

pytestmark = [pytest.mark.slow, pytest.mark.linux61]

hosts = nodes.hosts
host = nodes.host
ASYNC_CALLS: list[Callable[[AsyncNode], Awaitable[object]]] = [
    lambda node: node.owner(QUIC4),
    lambda node: node.find("203.0.113.9:51000"),
    lambda node: node.release(QUIC4),
    lambda node: node.own_sessions(),
    lambda node: node.members(),
    lambda node: node.stats(),
    lambda node: node.report(),
    lambda node: node.status(),
    lambda node: node.explain(bytes(60)),
    lambda node: node.drain(),
    lambda node: node.undrain(),
]


def in_namespace(host: AgentHost, work: Callable[[Node], Awaitable[None]]) -> None:
    """Runs `work` with a new node, on an event loop in the host's namespace."""

    async def main() -> None:
        await work(node_of(host))

    host.namespace.run(lambda: asyncio.run(main()))


def test_async_node_starts_serves_calls_and_stops(hosts: Pair) -> None:
    seen = []

    async def work(node: Node) -> None:
        async with node as started:
            assert await started.wait_synced(WAIT_TIMEOUT_S)
            assert (started.is_synced, started.failure) == (True, None)
            started.claim(str(QUIC4))
            assert await started.owner(QUIC4) == 1
            found = await started.find("203.0.113.9:51000")
            assert [(session, record.owner) for session, record in found] == [(QUIC4, 1)]
            async for event in started.events():
                seen.append(event)
                if isinstance(event, MemberChanged):
                    break

    with running(hosts[1]):
        in_namespace(hosts[0], work)
    assert [event.host for event in seen if isinstance(event, MemberChanged)] == [2]
    assert_nothing_is_left(hosts[0])


def test_event_loop_keeps_running_while_the_agent_is_busy(
    host: AgentHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The agent waits for the event loop here, so a loop that blocked on it would deadlock."""
    go_on = threading.Event()

    def slow_agent(*args: Any, **kwargs: Any) -> thread.Agent:
        assert go_on.wait(WAIT_TIMEOUT_S)
        return agent(*args, **kwargs)

    async def work(node: Node) -> None:
        asyncio.get_running_loop().call_later(0.01, go_on.set)
        async with node as started:
            assert await started.wait_synced(WAIT_TIMEOUT_S)
            go_on.clear()
            held = node._runner.post(lambda _: go_on.wait(WAIT_TIMEOUT_S))
            pending = [asyncio.ensure_future(call(started)) for call in ASYNC_CALLS]
            await asyncio.sleep(0.01)
            assert not any(call.done() for call in pending)
            go_on.set()
            await asyncio.gather(*pending)
            assert held.result(0), "the loop set it in time"

    agent = thread.Agent
    monkeypatch.setattr(thread, "Agent", slow_agent)
    in_namespace(host, work)


def test_wait_synced_times_out_and_can_be_awaited_again(
    host: AgentHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    may_join, run_once = threading.Event(), thread.Agent.run_once
    monkeypatch.setattr(
        thread.Agent, "run_once", lambda function: may_join.wait(0.01) and run_once(function)
    )

    async def work(node: Node) -> None:
        async with node as started:
            with pytest.raises(TimeoutError, match=r"within 0\.01 s"):
                await started.wait_synced(0.01)
            waiting = asyncio.create_task(started.wait_synced())
            await asyncio.sleep(0.01)
            waiting.cancel()
            with pytest.raises(asyncio.CancelledError):
                await waiting
            may_join.set()
            assert await started.wait_synced(WAIT_TIMEOUT_S)

    in_namespace(host, work)


def test_cancelled_start_leaves_nothing_attached(host: AgentHost) -> None:
    async def work(node: Node) -> None:
        entering = asyncio.create_task(node.__aenter__())
        await asyncio.sleep(0)  # Lets the task start the agent's thread.
        entering.cancel()
        with pytest.raises(asyncio.CancelledError):
            await entering
        assert node.wait(0), "it has stopped"

    in_namespace(host, work)
    assert_nothing_is_left(host)


def test_failed_start_raises_the_reason(host: AgentHost) -> None:
    async def work(node: Node) -> None:
        with pytest.raises(HostError, match="another agent"):
            async with node:
                raise AssertionError("it started")

    with running(host):
        in_namespace(host, work)
        assert host.attached() == EVERYTHING


def test_repeatedly_cancelled_wait_occupies_no_thread(host: AgentHost) -> None:
    async def work(node: Node) -> None:
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
        async with node as started:
            for _ in range(3):
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(started.wait(), 0.01)
            assert await started.wait(0.01) is False
            assert await asyncio.wait_for(started.members(), WAIT_TIMEOUT_S) == {}
        assert await started.wait() is True

    in_namespace(host, work)


def test_cancelled_exit_still_stops_the_node(host: AgentHost) -> None:
    async def work(node: Node) -> None:
        async def use() -> None:
            async with node:
                in_block.set()

        in_block = asyncio.Event()
        task = asyncio.create_task(use())
        task.add_done_callback(lambda _: in_block.set())  # The start may fail.
        await in_block.wait()
        await asyncio.sleep(0)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        assert_nothing_is_left(host)

    in_namespace(host, work)
