# SPDX-License-Identifier: BSD-2-Clause
"""Parses kernel releases, so that they can be compared."""

from __future__ import annotations

import os
import re


def release(text: str) -> tuple[int, int]:
    """Parses a kernel release such as "6.18.44-cloud" into (6, 18). Invalid text gives (0, 0)."""
    found = re.match(r"(\d+)\.(\d+)", text)
    return (int(found[1]), int(found[2])) if found else (0, 0)


def running_release() -> tuple[int, int]:
    """Returns the release of the running kernel."""
    return release(os.uname().release)
