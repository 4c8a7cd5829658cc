# SPDX-License-Identifier: BSD-2-Clause
"""Creates the folders of the agent's files, and tests whether a file exists."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path


def exists(path: Path) -> bool:
    """Returns whether a file exists, and raises OSError if that cannot be determined.

    From Python 3.14 on, `Path.exists` also returns False if the user may not enter its folder.
    """
    try:
        path.stat()
    except (FileNotFoundError, NotADirectoryError):
        return False
    return True


def make_folder(path: Path) -> None:
    """Creates a folder and its parents so that all users may enter them, whatever the umask.

    Each file's own mode decides who may use it. A folder that already exists is not changed.
    """
    for folder in (*reversed(path.parents), path):
        if not folder.is_dir():
            folder.mkdir(exist_ok=True)
            with suppress(PermissionError):  # Some file systems have no modes.
                folder.chmod(folder.stat().st_mode | 0o755)
