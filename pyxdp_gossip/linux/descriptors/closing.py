# SPDX-License-Identifier: BSD-2-Clause
"""Closes an object at the end of `with` or `async with`, and in a forked child."""

from __future__ import annotations

import os
import weakref
from abc import abstractmethod
from collections.abc import Callable
from typing import TYPE_CHECKING, Self, TypeVar

Item = TypeVar("Item")


class Closing:
    """A context manager for both `with` and `async with`, which calls `close` at the end."""

    # If this method existed at run time, pdoc would omit the override in `XskSockets`, because it
    # searches the bases of a generic class before the class itself.
    if TYPE_CHECKING:

        @abstractmethod
        def close(self) -> None: ...

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exc: object) -> None:
        self.close()


def closed_at_fork(close: Callable[[Item], object]) -> weakref.WeakSet[Item]:
    """Returns an empty set. A forked child calls `close` for each object that is in it then."""
    items: weakref.WeakSet[Item] = weakref.WeakSet()
    os.register_at_fork(after_in_child=lambda: [close(item) for item in list(items)])
    return items
