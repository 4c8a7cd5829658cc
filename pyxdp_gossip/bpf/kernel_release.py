# SPDX-License-Identifier: BSD-2-Clause
"""Parses kernel releases, so that they can be compared."""

from __future__ import annotations

import os


def release(text: str) -> tuple[int, int]:
    """Parses a kernel release such as "6.18.44-cloud" into (6, 18). Invalid text gives (0, 0)."""
    major, _, rest = text.partition(".")
    digits = rest[: len(rest) - len(rest.lstrip("0123456789"))]
    return (int(major), int(digits)) if major.isdecimal() and digits else (0, 0)


def running_release() -> tuple[int, int]:
    """Returns the release of the running kernel."""
    return release(os.uname().release)
