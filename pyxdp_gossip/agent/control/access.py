# SPDX-License-Identifier: BSD-2-Clause
"""Finds out why a group of [control] cannot reach its socket."""

from __future__ import annotations

import grp
import os
import stat
from contextlib import suppress
from pathlib import Path
from shlex import quote


def obstacle(path: Path, group: str) -> tuple[str, str] | None:
    """Returns the reason and the remedy if the group is locked out. The socket need not exist."""
    try:
        gid = grp.getgrnam(group).gr_gid
    except KeyError:
        return "the group does not exist", "create it, and restart the agent"
    with suppress(OSError):
        if path.stat().st_gid != gid:
            return "the socket belongs to another group", "restart the agent, with CAP_CHOWN"
    with suppress(OSError):
        for folder in reversed(Path(os.path.realpath(path)).parents):
            if gid and _is_for_root_only(folder):
                return f"only root may enter {folder}", f"chmod 755 {quote(str(folder))}"
    return None


def _is_for_root_only(folder: Path) -> bool:
    found = folder.stat()
    if found.st_uid or found.st_mode & stat.S_IXOTH:
        return False
    admits_others = found.st_gid or "system.posix_acl_access" in os.listxattr(folder)
    return not (found.st_mode & stat.S_IXGRP and admits_others)
