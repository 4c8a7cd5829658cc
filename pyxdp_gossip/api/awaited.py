# SPDX-License-Identifier: BSD-2-Clause
"""Runs a node's blocking methods for asyncio, in threads of the node's own.

The loop's default executor is not used, because the program may have filled it with slow work.
"""

from __future__ import annotations

import asyncio
import functools
import os
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Concatenate, Final, Generic, ParamSpec, TypeVar

THREADS_MAX: Final = 16  # The threads start on demand, and mostly wait for the agent.

Arguments = ParamSpec("Arguments")
Result = TypeVar("Result")
Wrapped = TypeVar("Wrapped")


class AsyncWrapper(Generic[Wrapped]):
    """Holds a node and its threads, which end when this object is garbage-collected."""

    def __init__(self, node: Wrapped) -> None:
        self._node = node
        self._pools: dict[int, ThreadPoolExecutor] = {}  # By process, because a fork copies none.

    def _in_thread(self, call: Callable[[], Result]) -> asyncio.Future[Result]:
        if (process := os.getpid()) not in self._pools:
            self._pools[process] = ThreadPoolExecutor(THREADS_MAX, "xg-call")
        return asyncio.wrap_future(self._pools[process].submit(call))


def awaited(
    method: Callable[Concatenate[Wrapped, Arguments], Result],
) -> Callable[Concatenate[AsyncWrapper[Any], Arguments], Coroutine[Any, Any, Result]]:
    """Turns a node's blocking method into a coroutine of its wrapper."""

    @functools.wraps(method)
    async def call(
        self: AsyncWrapper[Any], /, *args: Arguments.args, **kwargs: Arguments.kwargs
    ) -> Result:
        return await self._in_thread(lambda: method(self._node, *args, **kwargs))

    return call
