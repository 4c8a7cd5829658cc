# SPDX-License-Identifier: BSD-2-Clause
"""Provides the priority prefix for systemd's journal, which adds the timestamp itself."""

from __future__ import annotations

import os
from typing import Final, TextIO

PRIORITIES: Final = {"debug": 7, "info": 6, "warning": 4, "error": 3}


def goes_to_journal(stream: TextIO) -> bool:
    """Returns whether systemd has connected this stream to the journal.

    Source: systemd.exec(5), JOURNAL_STREAM.
    """
    journal_stream = os.environ.get("JOURNAL_STREAM")
    if not journal_stream:
        return False
    try:
        found = os.fstat(stream.fileno())
    except (OSError, ValueError):  # The stream is closed, or has no descriptor.
        return False
    return journal_stream == f"{found.st_dev}:{found.st_ino}"


def prefix(level: str, stream: TextIO) -> str:
    """Returns the journal's prefix for this level, or "" if the stream is not the journal.

    Source: sd-daemon(3).
    """
    return f"<{PRIORITIES[level]}>" if goes_to_journal(stream) else ""
