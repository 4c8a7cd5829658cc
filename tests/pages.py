# SPDX-License-Identifier: BSD-2-Clause
"""Reads the examples of the manual's pages."""

import re
from pathlib import Path

from tools.paths import ROOT


def code_blocks(page: str | Path, language: str = "python") -> list[str]:
    """Returns a page's blocks in one language. Fragments that cannot run are marked `py`."""
    return re.findall(rf"^```{language}\n(.*?)^```", (ROOT / page).read_text(), re.M | re.S)
