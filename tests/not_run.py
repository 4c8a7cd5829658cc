# SPDX-License-Identifier: BSD-2-Clause
"""A pytest plugin that leaves out the tests that this machine cannot run, and reports why, once.

A test needs what its folder does, unless `@pytest.mark.needs(...)` names other keys of
`tools.needs.PROBES`. A bare mark means nothing is needed. Code that needs more, such as the
build of a release, raises MissingError itself.

`@pytest.mark.needs(linux="6.6")` adds a minimum kernel to what the test needs otherwise.
"""

from __future__ import annotations

import os
from collections import Counter

import pytest

from tools import needs

KERNEL = ("namespaces", "btf", "cgroups")
# The first prefix that matches a test's id decides.
FOLDERS = {
    "tests/kernel/afxdp/": ("namespaces",),
    "tests/kernel/xdp/": ("namespaces", "btf"),
    "tests/kernel/loop/": ("namespaces", "btf"),
    "tests/kernel/": KERNEL,
    "tests/box/": KERNEL,
    "tests/cluster/": KERNEL,
    "tests/vm/pair/": ("debian", *KERNEL),
    "tests/vm/guest": ("debian",),
    "tests/vm/nics/": ("debian",),
    "tests/vm/no_ipv6/": ("debian",),
}
NOT_RUN = "not run"


def needs_of(item: pytest.Item) -> tuple[str, ...]:
    for mark in item.iter_markers("needs"):
        if mark.args or not mark.kwargs:
            return mark.args
    return next((names for folder, names in FOLDERS.items() if item.nodeid.startswith(folder)), ())


class NotRun:
    """Counts the tests that each obstacle kept from running.

    With STRICT=1, any obstacle fails the run except an old kernel, which a CI job cannot replace.
    """

    def __init__(self) -> None:
        self._counts: Counter[str] = Counter()
        self._is_strict = os.environ.get("STRICT", "") not in ("", "0")

    def pytest_collection_finish(self, session):
        """Runs the probes before any test can change their results."""
        needs.missing(*{name for item in session.items for name in needs_of(item)})

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item):
        needs.require(*needs_of(item))
        for mark in item.iter_markers("needs"):
            if mark.kwargs:
                needs.require_linux(mark.kwargs["linux"])

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, call):
        if not (call.excinfo and call.excinfo.errisinstance(needs.MissingError)):
            return (yield)
        error = call.excinfo.value
        with pytest.raises(pytest.skip.Exception) as call.excinfo:
            pytest.skip(str(error))
        report = yield
        report.obstacles = list(error.args)  # xdist sends a report's attributes with it.
        return report

    def pytest_runtest_logreport(self, report):
        self._counts.update(getattr(report, "obstacles", ()))

    @pytest.hookimpl(tryfirst=True)
    def pytest_report_teststatus(self, report):
        """Keeps these tests out of the list of skips, which has a line for each."""
        return (NOT_RUN, "-", NOT_RUN.upper()) if hasattr(report, "obstacles") else None

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_sessionfinish(self, session):
        """Prints the obstacles after all of pytest's own summary."""
        yield
        if hasattr(session.config, "workerinput"):
            return
        for obstacle, count in self._counts.most_common():
            line = f"{count:,} test{'s' * (count > 1)} did not run: {obstacle}"
            if self._is_strict and not obstacle.startswith(needs.OLD_KERNEL):
                line = f"FAILED because of STRICT: {line}"
                session.exitstatus = session.exitstatus or pytest.ExitCode.TESTS_FAILED
            session.config.get_terminal_writer().line(line, yellow=True)
