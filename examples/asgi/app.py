# SPDX-License-Identifier: BSD-2-Clause
"""An ASGI application whose unprivileged workers query the host's agent. See README.md."""

import asyncio
import os
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

import pyxdp_gossip as xg

# This connects to nothing yet, so it works before a fork, and before the agent runs.
node = xg.RemoteNode(os.environ.get("POP_CONFIG"), timeout_s=5)


class PopCollector(Collector):
    """The agent holds the counters, so every worker reports the same values."""

    def collect(self) -> Iterator[Metric]:
        try:
            stats, states = node.stats(), Counter(node.members().values())
        except xg.HostError:
            yield GaugeMetricFamily("pop_agent_up", "Whether the agent replies.", 0)
            return
        yield GaugeMetricFamily("pop_agent_up", "Whether the agent replies.", 1)
        yield CounterMetricFamily(
            "pop_strays", "Packets sent to their owner.", stats.stray_forwarded
        )
        yield CounterMetricFamily("pop_hand_offs", "Packets sent to a taker.", stats.handed_off)
        members = GaugeMetricFamily("pop_members", "Other hosts.", labels=["state"])
        for state in xg.MemberState:
            members.add_metric([state.value], states[state])
        yield members


registry = CollectorRegistry()
registry.register(PopCollector())


class DrainState:
    """While the agent is down or slow, the last value holds, because all may restart at once."""

    def __init__(self) -> None:
        self._last = False
        self._thread = ThreadPoolExecutor(1)  # Scrapes may fill the default executor.

    async def is_draining(self) -> bool:
        with suppress(xg.HostError, TimeoutError):
            await asyncio.wait_for(asyncio.wrap_future(self._thread.submit(self._query)), 0.5)
        return self._last

    def _query(self) -> None:
        self._last = node.is_draining


drain = DrainState()


async def respond(path: str) -> tuple[int, bytes]:
    if path == "/health":
        return (503, b"draining\n") if await drain.is_draining() else (200, b"ok\n")
    if path == "/metrics":
        return 200, await asyncio.to_thread(generate_latest, registry)
    return 200, f"hello from worker {os.getpid()}\n".encode()  # Clients never wait for the agent.


async def app(scope: dict[str, Any], receive: Any, send: Any) -> None:
    if scope["type"] == "http":
        status, body = await respond(scope["path"])
        headers = [(b"content-type", b"text/plain"), (b"content-length", b"%d" % len(body))]
        await send({"type": "http.response.start", "status": status, "headers": headers})
        await send({"type": "http.response.body", "body": body})
