# SPDX-License-Identifier: BSD-2-Clause
"""Generates the table of problem codes in docs/reference.md.

Its source is pyxdp_gossip/problems.py. `make docs` runs this module.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from pyxdp_gossip.problems import KINDS
from tools.paths import ROOT

PAGE = ROOT / "docs" / "reference.md"
PROBLEMS_HEAD = "| code | severity | what is wrong, and what to do |\n|---|---|---|\n"


def problem_rows() -> Iterator[str]:
    """Yields a row for each problem. Placeholders appear in capitals, and a host's id as N."""
    for kind in KINDS:
        sentences = [kind.text] if kind.remedy == "{remedy}" else [kind.text, kind.remedy]
        text = " ".join([*(f"{one[0].upper()}{one[1:]}." for one in sentences), kind.note])
        row = f"| `{kind.code}` | {kind.severity.value} | {text.strip()} |\n"
        yield re.sub(r"\{(\w+)\}", lambda name: name[1].upper(), row.replace("{host}", "N"))


def page() -> str:
    """Returns the whole page. Everything but the table is kept unchanged."""
    before, _, table_and_rest = PAGE.read_text().partition(PROBLEMS_HEAD)
    after = table_and_rest.partition("\n## ")[2]
    return f"{before}{PROBLEMS_HEAD}{''.join(problem_rows())}\n## {after}"


if __name__ == "__main__":
    PAGE.write_text(page())
