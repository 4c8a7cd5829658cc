# SPDX-License-Identifier: BSD-2-Clause
"""Generates the table of problem codes in docs/reference/monitoring.md.

Its source is pyxdp_gossip/agent/problems.py. `make docs` runs this module.
"""

from __future__ import annotations

from collections.abc import Iterator

from pyxdp_gossip.agent.problems import KINDS
from tools.paths import ROOT
from tools.problem_samples import BY_CODE, COMMON

PAGE = ROOT / "docs/reference/monitoring.md"
PROBLEMS_HEAD = "| code | severity | what is wrong, and what to do |\n|---|---|---|\n"


def problem_rows() -> Iterator[str]:
    """Yields a row for each problem, with sample values in its message."""
    for kind in KINDS:
        fault = kind.describe(**COMMON | BY_CODE.get(kind.code, {}))
        text, remedy = fault.text, fault.remedy
        if not kind.text.startswith("{"):  # A value, such as a service, keeps its spelling.
            text = text[0].upper() + text[1:]
        cell = f"{text}. {remedy[0].upper()}{remedy[1:]}. {kind.note}".strip()
        yield f"| `{kind.code.format(host='N')}` | {kind.severity.value} | {cell} |\n"


def page() -> str:
    """Returns the whole page. Everything but the table is kept unchanged."""
    before, _, table_and_rest = PAGE.read_text().partition(PROBLEMS_HEAD)
    after = table_and_rest.partition("\n## ")[2]
    return f"{before}{PROBLEMS_HEAD}{''.join(problem_rows())}\n## {after}"


if __name__ == "__main__":
    PAGE.write_text(page())
