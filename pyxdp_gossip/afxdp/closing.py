# SPDX-License-Identifier: BSD-2-Clause
"""Lets a socket be used in `with` and in `async with`."""

from __future__ import annotations

from abc import abstractmethod
from typing import TYPE_CHECKING, Self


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
