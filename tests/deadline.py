# SPDX-License-Identifier: BSD-2-Clause
"""A pytest plugin that starts no test after the time `--until`, and lists what was left.

The files then run in the order of `rotation.py`. A test that has started runs to its end.
"""

from __future__ import annotations

import time
from collections import Counter

import pytest

from tests import rotation

LEFT = "left"
REASON = "the deadline has passed"


def _file_of(nodeid: str) -> str:
    return nodeid.partition("::")[0]


class Deadline:
    """Counts the tests of each file that were left at `until`, in seconds since 1970."""

    def __init__(self, until: float) -> None:
        self._until = until
        self._left: Counter[str] = Counter()

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, config, items):
        files = {_file_of(item.nodeid) for item in items}
        paths, commit = rotation.submitted_paths(config.rootpath), rotation.head(config.rootpath)
        place = {file: n for n, file in enumerate(rotation.in_order(files, paths, commit))}
        items.sort(key=lambda item: place[_file_of(item.nodeid)])

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self):
        if time.time() >= self._until:
            pytest.skip(REASON)

    @staticmethod
    def _is_left(report):
        return report.skipped and report.when == "setup" and report.longrepr[2].endswith(REASON)

    def pytest_runtest_logreport(self, report):
        if self._is_left(report):
            self._left[_file_of(report.nodeid)] += 1

    @pytest.hookimpl(tryfirst=True)
    def pytest_report_teststatus(self, report):
        """Keeps these tests out of the list of skips."""
        return (LEFT, "", LEFT.upper()) if self._is_left(report) else None

    def pytest_terminal_summary(self, terminalreporter):
        terminalreporter.section(f"{self._left.total():,} tests were left at the deadline")
        for file, count in sorted(self._left.items()):
            terminalreporter.write_line(f"{count:4} {file}")
