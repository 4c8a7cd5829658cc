# SPDX-License-Identifier: BSD-2-Clause
"""Reads which services a peer lacks from its problem texts. Before 0.4.0, only they name them."""

from __future__ import annotations

import re
from collections.abc import Iterable


def unserved(problems: Iterable[tuple[str, str]]) -> tuple[set[str], int]:
    """Returns the services that the problems name as down, and how many more are.

    Args:
        problems: the code and the text of each problem.
    """
    text = " ".join(text for code, text in problems if code in ("no_listener", "proxy_down"))
    unnamed = max(map(int, re.findall(r":\d+ and (\d+) more", text)), default=0)
    return set(re.findall(r"(?:tcp|udp) \S+:\d+", text)), unnamed
