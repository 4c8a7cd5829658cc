# SPDX-License-Identifier: BSD-2-Clause
"""Stores a drain, so that the next agent continues it unless the host has rebooted.

The file is next to the control socket, and exists while the host drains. Its first word is the boot
id, because the file's folder may be on a disk. An empty file counts for any boot.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from pyxdp_gossip.agent.log.adapter import Logger
from pyxdp_gossip.agent.problems import DRAIN_FILE_CHECK
from pyxdp_gossip.api.status import WarningStatus
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.linux.descriptors.folders import make_folder

BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")


def drain_path(config: Config) -> Path:
    """Returns the path of the file, which may be a symbolic link to another place."""
    return config.control_socket.with_suffix(".draining")


class DrainFile:
    """One host's stored drain.

    Args:
        log: a logger as returned by `log_of()`.

    Attributes:
        was_draining: whether the previous agent left this host drained.
        warnings: has an entry while the next agent would not continue what was last stored.
    """

    def __init__(self, config: Config, log: Logger) -> None:
        self._path = drain_path(config).resolve()
        self._log = log
        self.warnings: list[WarningStatus] = []
        self.was_draining = self._is_current()
        self.store(self.was_draining)

    def _is_current(self) -> bool:
        pairs = zip(_words(self._path), _words(BOOT_ID), strict=False)
        return os.path.exists(self._path) and all(stored == now for stored, now in pairs)

    def store(self, is_draining: bool) -> None:
        """Creates or removes the file. A failure is logged."""
        self.warnings = []
        try:
            if is_draining:
                make_folder(self._path.parent)
                self._path.write_bytes(b" ".join(_words(BOOT_ID)) + b"\n")
            elif os.path.exists(self._path):
                self._path.unlink()
        except OSError as error:
            self._log.warning("drain not stored", file=str(self._path), reason=error.strerror)
            # A full file system may still take an empty file, which stores the drain.
            if self._is_current() != is_draining:
                undoes = "end the drain" if is_draining else "drain this host again"
                text = f"{self._path}: {error.strerror}, so a restart of the agent would {undoes}"
                remedy = "make the directory writable, and repeat the command"
                self.warnings = [WarningStatus(check=DRAIN_FILE_CHECK, text=text, remedy=remedy)]


def _words(path: Path) -> list[bytes]:
    """Returns the words of a file, or none if it cannot be read."""
    try:
        return path.read_bytes().split()
    except OSError:
        return []
