# SPDX-License-Identifier: BSD-2-Clause
"""Formats the agent's log as lines of key=value pairs, and collapses consecutive duplicates.

Only consecutive duplicates are collapsed, so the last line always shows the current state.
"""

from __future__ import annotations

import logging
import sys
import time
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Final, TextIO

from pyxdp_gossip.agent.log.adapter import KeyValueLogger
from pyxdp_gossip.agent.log.journal import prefix

REPEAT_INTERVAL_S: Final = 60.0
"""A line that keeps repeating is written again after this time."""


class Log(KeyValueLogger):
    """A logger that writes to its own stream; `level` is the lowest level that it writes."""

    def __init__(
        self,
        level: str = "info",
        *,
        stream: TextIO | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        logger = logging.Logger("pyxdp-gossip", level.upper())
        logger.addHandler(LineHandler(stream or sys.stderr, clock))
        super().__init__(logger)


class LineHandler(logging.Handler):
    """Writes the records of a `KeyValueLogger` to a stream.

    A line that is identical to the previous one is only counted. The count is written later, as
    the value of `repeated`.
    """

    def __init__(self, stream: TextIO, clock: Callable[[], float]) -> None:
        super().__init__()
        self._stream = stream
        self._clock = clock
        self._last = "", ""  # the level and the text of the previous line
        self._written_at = 0.0
        self._repeated = 0

    def emit(self, record: logging.LogRecord) -> None:
        level = record.levelname.lower()
        event, *values = record.args or ()
        line = level, " ".join([f"level={level!r} event={event!r}", *map(str, values)])
        now, is_duplicate, repeated = self._clock(), line == self._last, self._repeated
        if is_duplicate and now - self._written_at < REPEAT_INTERVAL_S:
            self._repeated += 1
            return
        if repeated:
            self._write(*self._last, f" repeated={repeated}")
        if not (is_duplicate and repeated):
            self._write(*line)
        self._last, self._written_at, self._repeated = line, now, 0

    def _write(self, level: str, text: str, suffix: str = "") -> None:
        stamp = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
        line_prefix = prefix(level, self._stream) or f"timestamp={stamp!r} "
        # Write the line in one call, because other threads write to the same stream.
        self._stream.write(f"{line_prefix}{text}{suffix}\n")
        self._stream.flush()
