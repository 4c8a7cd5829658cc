# SPDX-License-Identifier: BSD-2-Clause
"""Replaces a file atomically, so that a reader sees either the old or the whole new text."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path


def write_atomically(path: Path, text: str, mode: int = 0o666) -> None:
    """Replaces `path`, even if it is a symbolic link, by a new file with `mode` less the umask.

    The file is not synced to disk.
    """
    temporary = path.with_name(f"{path.name}.{os.urandom(4).hex()}.tmp")
    try:
        with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
            file.write(text.encode())
        temporary.replace(path)
    except OSError as error:  # The random name would make a repeated failure look like a new one.
        raise OSError(error.errno, error.strerror, str(path)) from None
    finally:
        with suppress(OSError):
            temporary.unlink()
