# SPDX-License-Identifier: BSD-2-Clause
"""Wraps a `RemoteNode` for asyncio programs."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any

from pyxdp_gossip.api.awaited import AsyncWrapper, Result, awaited
from pyxdp_gossip.api.events import EventStream
from pyxdp_gossip.api.remote_node import SHORT_TIMEOUT_S, RemoteNode, sync_pauses
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.session import Session


class AsyncRemoteNode(AsyncWrapper[RemoteNode]):
    """The methods of `RemoteNode` as coroutines. `async with RemoteNode() as node` returns this.

    As in `AsyncNode`, `claim()`, `events()` and the properties are not awaited. A property blocks
    the event loop for one round trip to the agent, as do the first `events()` and a service's first
    `claim()`. If the agent hangs, a property blocks for at most two seconds, and those two calls
    for 15 s or `timeout_s`.

    Args:
        node: the wrapped node, which code outside the event loop can use directly. Its `timeout_s`
            applies here too, and includes the time that a coroutine waits behind other calls.
    """

    @property
    def _timeout_s(self) -> float | None:
        return self._node._client.timeout_s

    def _in_thread(self, call: Callable[[], Result]) -> asyncio.Future[Result]:
        reply = super()._in_thread(call)
        return asyncio.ensure_future(self._in_time(reply)) if self._timeout_s else reply

    async def _in_time(self, reply: asyncio.Future[Result]) -> Result:
        try:
            return await asyncio.wait_for(reply, self._timeout_s)
        except TimeoutError:
            raise HostError(f"the agent did not answer in {self._timeout_s} s") from None

    def _state(self) -> Any:
        timeout_s = min(SHORT_TIMEOUT_S, self._timeout_s or SHORT_TIMEOUT_S)
        return self._node._client.request("state", timeout_s)

    @property
    def host_id(self) -> int:
        """The same as `RemoteNode.host_id`."""
        return int(self._state()["host"])

    @property
    def is_ready(self) -> bool:
        """The same as `RemoteNode.is_ready`."""
        return bool(self._state()["ready"])

    @property
    def is_draining(self) -> bool:
        """The same as `RemoteNode.is_draining`."""
        return bool(self._state()["draining"])

    async def wait_synced(self, timeout_s: float | None = None) -> bool:
        """Waits for at most `timeout_s` seconds for the join; see `RemoteNode.wait_synced`."""
        pauses, poll = sync_pauses(timeout_s), partial(self._node._join_result, timeout_s)
        while (is_complete := await self._in_thread(poll)) is None:
            await asyncio.sleep(next(pauses))
        return is_complete

    def claim(self, session: Session | str) -> None:
        """Claims a UDP `session` like `RemoteNode.claim`."""
        self._node.claim(session)

    def events(self) -> EventStream:
        """Returns the events like `RemoteNode.events`, for `async for event in node.events()`."""
        return self._node.events()

    members = awaited(RemoteNode.members)
    status = awaited(RemoteNode.status)
    stats = awaited(RemoteNode.stats)
    owner = awaited(RemoteNode.owner)
    find = awaited(RemoteNode.find)
    drain = awaited(RemoteNode.drain)
    undrain = awaited(RemoteNode.undrain)
    release = awaited(RemoteNode.release)
