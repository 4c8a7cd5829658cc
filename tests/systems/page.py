# SPDX-License-Identifier: BSD-2-Clause
"""Writes the results of a run into tests/systems/systems.md, keeping other systems' rows."""

from __future__ import annotations

from itertools import takewhile
from typing import Final

from tools.paths import ROOT

PAGE: Final = ROOT / "tests/systems/systems.md"
COLUMNS: Final = {
    "Debian": "system",
    "release": "release",
    "pyxdp-gossip": "version",
    "gcc": "gcc",
    "clang": "clang",
    "Python": "python",
    "libbpf": "libbpf",
    "libxdp": "libxdp",
    "`make setup`": "set-up",
    "demo": "demo",
    "C by clang": "by clang",
    "examples": "examples",
    "from git": "from git",
    "wheel": "wheel",
}
BEGIN: Final = f"| {' | '.join(COLUMNS)} |\n|{'---|' * len(COLUMNS)}\n"


def line(row: dict[str, str]) -> str:
    return f"| {' | '.join(row.get(key, '-') for key in COLUMNS.values())} |\n"


def write(rows: list[dict[str, str]]) -> None:
    """Updates the table. It has one row per system, in the order in which they were added."""
    before, begin, after = PAGE.read_text().partition(BEGIN)
    assert begin, f"{PAGE} has no table that begins with {BEGIN!r}"
    table = list(takewhile(lambda text: text.startswith("|"), after.splitlines(keepends=True)))
    lines = {text.split("|")[1]: text for text in (*table, *map(line, rows))}
    PAGE.write_text(before + begin + "".join(lines.values()) + after[len("".join(table)) :])
