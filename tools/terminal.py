# SPDX-License-Identifier: BSD-2-Clause
"""Runs a program in a pseudo-terminal, so that the caller can read its screen and type keys."""

from __future__ import annotations

import fcntl
import os
import pty
import select
import struct
import subprocess
import termios
import time
from collections.abc import Callable, Mapping, Sequence
from types import TracebackType
from typing import Final, Self

import pyte

POLL_S: Final = 0.1
WAIT_TIMEOUT_S: Final = 240.0  # This only ends a wait that would never end.


class Terminal:
    """Runs a command in a terminal of the given size. Leaving the context kills the command.

    Attributes:
        process: The running command.
    """

    def __init__(
        self,
        argv: Sequence[str],
        *,
        columns: int = 80,
        rows: int = 24,
        environment: Mapping[str, str] | None = None,
    ) -> None:
        self._screen = pyte.Screen(columns, rows)
        self._stream = pyte.ByteStream(self._screen)
        self._ours, self._theirs = pty.openpty()
        fcntl.ioctl(self._theirs, termios.TIOCSWINSZ, struct.pack("HHHH", rows, columns, 0, 0))
        self._modes = termios.tcgetattr(self._theirs)
        self.process = subprocess.Popen(
            argv, stdin=self._theirs, stdout=self._theirs, stderr=self._theirs,
            start_new_session=True, env={**os.environ, "TERM": "xterm", **(environment or {})},
        )  # fmt: skip

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.process.kill()
        self.process.wait()
        os.close(self._ours)
        os.close(self._theirs)

    @property
    def lines(self) -> list[str]:
        """The lines that are currently on the screen."""
        while select.select([self._ours], [], [], 0)[0]:
            self._stream.feed(os.read(self._ours, 1 << 16))
        return [line.rstrip() for line in self._screen.display]

    @property
    def is_as_before(self) -> bool:
        """Whether the terminal has its original modes, and the cursor is visible."""
        modes = termios.tcgetattr(self._theirs)
        return modes == self._modes and not self._screen.cursor.hidden

    def type(self, keys: str) -> None:
        os.write(self._ours, keys.encode())

    def wait_for(self, condition: Callable[[list[str]], object], what: str) -> list[str]:
        """Waits until the screen's lines satisfy the condition, and returns them."""
        deadline = time.monotonic() + WAIT_TIMEOUT_S
        while not condition(lines := self.lines):
            assert time.monotonic() < deadline, f"waited for {what}:\n" + "\n".join(lines)
            time.sleep(POLL_S)
        return lines

    def wait_end(self) -> int:
        """Reads the program's output until it exits, and returns its exit status."""
        deadline = time.monotonic() + WAIT_TIMEOUT_S
        while self.process.poll() is None:
            assert time.monotonic() < deadline, "the program did not end"
            _ = self.lines
            time.sleep(POLL_S)
        _ = self.lines
        return self.process.returncode
