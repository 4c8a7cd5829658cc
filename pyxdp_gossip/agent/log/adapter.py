# SPDX-License-Identifier: BSD-2-Clause
"""Adapts the embedding program's logger for the agent, and suppresses repeated errors.

Until the program configures logging, Python writes warnings and errors to standard error. If the
logger fails, for example because the process that reads the log has exited, the line is dropped. A
broken log therefore cannot stop the agent and break connections.
"""

from __future__ import annotations

import contextlib
import logging
import time
from collections.abc import Callable, Iterator
from typing import Any, Final, Protocol

from pyxdp_gossip.agent.log.events import with_text

LOGGER: Final = "pyxdp_gossip"
ERROR_EXPIRY_S: Final = 60.0
"""An error is logged again if it recurs after being absent for this long."""
ERRORS_MAX: Final = 256


class Logger(Protocol):
    """The logger that the agent's parts write to. A line is an event name with key-value pairs."""

    def debug(self, event: str, **values: object) -> None:
        """Logs a detail for troubleshooting."""

    def info(self, event: str, **values: object) -> None:
        """Logs an event of normal operation."""

    def warning(self, event: str, **values: object) -> None:
        """Logs a condition that the operator should change."""

    def error(self, event: str, **values: object) -> None:
        """Logs a failure."""


def log_of(log: object) -> Logger:
    """Returns the logger that an agent writes to.

    Args:
        log: a `logging.Logger`, a structlog logger or a compatible object, or an earlier result
            of this function. None selects the standard logger named "pyxdp_gossip".
    """
    if log is None:
        return KeyValueLogger(logging.getLogger(LOGGER))
    if isinstance(log, KeyValueLogger):
        return log
    if isinstance(log, logging.Logger | logging.LoggerAdapter):
        return KeyValueLogger(log)
    return StructuredLog(log)


class StructuredLog:
    """Wraps a structlog logger, and ignores its exceptions.

    Args:
        logger: has one method for each level, which accepts the event and its values.
    """

    def __init__(self, logger: Any) -> None:
        self._logger = logger

    def __getattr__(self, level: str) -> Callable[..., None]:
        write = getattr(self._logger, level)

        def write_if_it_can(event: str, **values: object) -> None:
            with contextlib.suppress(Exception):
                write(event, **with_text(event, values))

        return write_if_it_can


class KeyValueLogger:
    """Wraps a logger of the `logging` module in the interface of a structlog logger.

    Args:
        logger: receives one record for each event. The record's arguments are the event name and
            one "key=value" string for each value.
        values: the key-value pairs to add to every line.
    """

    def __init__(
        self, logger: logging.Logger | logging.LoggerAdapter[Any], **values: object
    ) -> None:
        self._logger = logger
        self._values = values

    def bind(self, **values: object) -> KeyValueLogger:
        """Returns a logger that also adds these values to every line."""
        return KeyValueLogger(self._logger, **{**self._values, **values})

    def _write(self, level: int, event: str, values: dict[str, Any]) -> None:
        if self._logger.isEnabledFor(level):
            values = {**self._values, **with_text(event, values)}
            line = [f"{name}={value!r}" for name, value in values.items()]
            pattern = " ".join(["%s"] * (1 + len(line)))
            with contextlib.suppress(Exception):
                self._logger.log(level, pattern, event, *line, stacklevel=3)

    def debug(self, event: str, **values: Any) -> None:
        """Logs a detail for troubleshooting."""
        self._write(logging.DEBUG, event, values)

    def info(self, event: str, **values: Any) -> None:
        """Logs an event of normal operation."""
        self._write(logging.INFO, event, values)

    def warning(self, event: str, **values: Any) -> None:
        """Logs a condition that the operator should change."""
        self._write(logging.WARNING, event, values)

    def error(self, event: str, **values: Any) -> None:
        """Logs a failure."""
        self._write(logging.ERROR, event, values)


class ErrorThrottle:
    """Logs each of an agent's non-fatal errors once, however often it repeats.

    Args:
        log: a logger as returned by `log_of()`.
        clock: returns the time in seconds.
    """

    def __init__(self, log: Logger, clock: Callable[[], float] = time.monotonic) -> None:
        self._log = log
        self._clock = clock
        self._last_seen_at: dict[str, float] = {}  # when each error last occurred, oldest first

    @contextlib.contextmanager
    def catch(self, *kinds: type[Exception]) -> Iterator[None]:
        """Works like `contextlib.suppress`, but logs the error."""
        try:
            yield
        except kinds as error:
            self.log_once(error)

    def log_once(self, message: object) -> None:
        """Logs an error, unless the same error occurred within the last ERROR_EXPIRY_S."""
        text, now = str(message), self._clock()
        before = self._last_seen_at.pop(text, None)
        self._last_seen_at[text] = now
        if len(self._last_seen_at) > ERRORS_MAX:
            del self._last_seen_at[next(iter(self._last_seen_at))]
        if before is None or now - before >= ERROR_EXPIRY_S:
            self._log.error("host error", text=text)
