# SPDX-License-Identifier: BSD-2-Clause
"""Wraps a `RemoteNode` for asyncio programs."""

from __future__ import annotations

import asyncio
from functools import partial

from pyxdp_gossip.api.awaited import AsyncWrapper, awaited
from pyxdp_gossip.api.events import EventStream
from pyxdp_gossip.control.remote_node import SHORT_TIMEOUT_S, RemoteNode, sync_pauses
from pyxdp_gossip.session import Session


class AsyncRemoteNode(AsyncWrapper[RemoteNode]):
    """The methods of `RemoteNode` as coroutines. `async with RemoteNode() as node` returns this.

    As in `AsyncNode`, `claim()`, `events()` and the properties are not awaited. A property blocks
    the event loop for one round trip to the agent, as do the first `events()` and a service's first
    `claim()`.

    Args:
        node: the wrapped node, which code outside the event loop can use directly.
    """

    @property
    def host_id(self) -> int:
        """The same as `RemoteNode.host_id`."""
        return int(self._node._part_of_status("state", SHORT_TIMEOUT_S)["host"])

    @property
    def is_ready(self) -> bool:
        """The same as `RemoteNode.is_ready`."""
        return bool(self._node._part_of_status("state", SHORT_TIMEOUT_S)["ready"])

    @property
    def is_draining(self) -> bool:
        """The same as `RemoteNode.is_draining`."""
        return bool(self._node._part_of_status("state", SHORT_TIMEOUT_S)["draining"])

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
