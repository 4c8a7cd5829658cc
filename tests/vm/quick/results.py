# SPDX-License-Identifier: BSD-2-Clause
"""Keeps a run's results in a text file, which is complete after each test."""

from __future__ import annotations

import re
import textwrap
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Final

PASSED: Final = "passed"
FAILED: Final = "FAILED"
# A result has an outcome, seconds and a test's id. Its reason follows in indented lines.
RESULT: Final = re.compile(r"^(\w[\w ]*?) +\d+ s  (.+)$", re.MULTILINE)


class Results:
    """The latest outcome of each of `nodeids`. Without `resume`, the file is emptied."""

    def __init__(self, path: Path, nodeids: Sequence[str], *, resume: bool) -> None:
        self._path = path
        if not (resume and path.exists()):
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text("")
        earlier = {nodeid: outcome for outcome, nodeid in RESULT.findall(path.read_text())}
        self._outcomes = {nodeid: earlier.get(nodeid, "not reached") for nodeid in nodeids}

    def add(self, nodeid: str, outcome: str, seconds: float, why: str) -> None:
        """Prints a result, and appends it to the file."""
        self._outcomes[nodeid] = outcome
        text = f"{outcome:7} {seconds:4.0f} s  {nodeid}\n{textwrap.indent(why, '    ')}".rstrip()
        with self._path.open("a") as file:
            print(text, file=file)
        print(text, flush=True)

    def not_passed(self) -> list[str]:
        return [nodeid for nodeid, outcome in self._outcomes.items() if outcome != PASSED]

    def counts(self) -> Counter[str]:
        return Counter(self._outcomes.values())

    def __str__(self) -> str:
        counts = ", ".join(f"{count:,} {name}" for name, count in self.counts().most_common())
        return f"{counts}; see {self._path}"
