# SPDX-License-Identifier: BSD-2-Clause
"""Writes one system's results into tests/systems/systems.md, and keeps the other systems'."""

from __future__ import annotations

import inspect
from collections.abc import Mapping
from typing import Final

from pyxdp_gossip.release import RELEASE
from tests.servers.systems import ALL_STEPS, SYSTEMS, Step, System
from tools.paths import ROOT

PAGE: Final = ROOT / "tests/systems/systems.md"
BEGIN, END = "<!-- make test-servers writes from here -->\n", "<!-- to here -->\n"


def name_of(step: Step) -> str:
    """Returns a step's name, as the page and the output show it."""
    return step.__name__.replace("_", " ")


def write(system: System, kernel: str, results: Mapping[Step, bool]) -> None:
    """Replaces the system's row, and the descriptions of the steps."""
    before, _, rest = PAGE.read_text().partition(BEGIN)
    old, _, after = rest.partition(END)
    rows = {line.split("|")[1].strip(): line for line in old.splitlines() if line.startswith("|")}
    words = {True: "passed", False: "**failed**", None: "-"}
    cells = [words[results.get(step)] for step in ALL_STEPS]
    rows[system.title] = _row(system.title, RELEASE, kernel, *cells)
    lines = [
        _row("system", "pyxdp-gossip", "kernel", *map(name_of, ALL_STEPS)),
        "|---" * (3 + len(ALL_STEPS)) + "|",
        *(rows[system.title] for system in SYSTEMS.values() if system.title in rows),
        "",
        _row("step", "what is tested"),
        "|---|---|",
        *(_row(name_of(step), " ".join(str(inspect.getdoc(step)).split())) for step in ALL_STEPS),
    ]
    PAGE.write_text(before + BEGIN + "\n" + "\n".join(lines) + "\n\n" + END + after)


def _row(*cells: str) -> str:
    return f"| {' | '.join(cells)} |"
