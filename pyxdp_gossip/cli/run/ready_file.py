# SPDX-License-Identifier: BSD-2-Clause
"""Maintains the ready file, which exists while the host may be announced."""

from __future__ import annotations

import os
import time
from pathlib import Path
from typing import Final

from pyxdp_gossip.agent.log.adapter import Logger
from pyxdp_gossip.agent.problems import READY_FILE, READY_FILE_STAYS
from pyxdp_gossip.api.status import (
    ProblemStatus,
)
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux.descriptors.atomic_file import write_atomically

CODE: Final = READY_FILE.code


class ReadyFile:
    """Keeps the ready file in sync with the host's readiness.

    A failure is logged once, and the operation is retried at every update.

    Args:
        path: The path of the file, or None if no ready file is wanted.
        log: The agent's logger, from `log_of()`.
    """

    def __init__(self, path: Path | None, log: Logger) -> None:
        self._path = path
        self._log = log
        # The state is unknown at first, because an earlier agent may have left its file.
        self._exists: bool | None = None
        self._error = ""
        self._since = 0.0

    def update(self, is_ready: bool) -> None:
        """Writes the file if `is_ready` is true, and removes it otherwise.

        Nothing is done unless readiness has changed, or another process has created or removed the
        file.
        """
        if self._path is None or is_ready == self._exists == self._path.exists():
            self._clear_error()
            return
        try:
            (announce if is_ready else withdraw)(self._path)
        except HostError as error:
            if str(error) != self._error:
                self._log.error("problem", text=str(error), code=CODE, problem=CODE)
                self._since = time.time()
            self._error = str(error)
        else:
            self._exists = is_ready
            self._clear_error()

    def _clear_error(self) -> None:
        if self._error:
            self._log.info("problem over", code=CODE)
            self._error = ""

    def problems(self, host: int) -> list[ProblemStatus]:
        """Returns the current failure to write or remove the file, if any, as JSON values."""
        text, _, remedy = self._error.partition("; ")
        found = ProblemStatus(code=CODE, text=text, remedy=remedy, since=self._since, host=host)
        return [found] if text else []


def announce(ready_file: Path) -> None:
    """Writes the ready file.

    Raises:
        HostError: Not even an empty file can be created.
    """
    try:
        try:
            write_atomically(ready_file, f"{os.getpid()}\n")
        except OSError:  # If the file system is full, creating an empty file may still succeed.
            ready_file.touch()
    except OSError as error:
        fault = READY_FILE.describe(path=ready_file, reason=error.strerror)
        raise HostError(str(fault)) from None


def withdraw(ready_file: Path) -> None:
    """Removes the ready file, if it exists."""
    try:
        if ready_file.exists():  # A read-only file system refuses to remove even a missing file.
            ready_file.unlink(missing_ok=True)
    except OSError as error:
        fault = READY_FILE_STAYS.describe(path=ready_file, reason=error.strerror)
        raise HostError(str(fault)) from None
