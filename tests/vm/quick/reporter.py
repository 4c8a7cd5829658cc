# SPDX-License-Identifier: BSD-2-Clause
"""A pytest plugin that sends each test's result from the guest as soon as the test has ended."""

from __future__ import annotations

import pytest

from tests.not_run import NOT_RUN
from tests.vm.init import send_message
from tests.vm.quick.results import FAILED, PASSED

_reports: list[pytest.TestReport] = []


def result_of(reports: list[pytest.TestReport]) -> tuple[str, str]:
    """Returns the outcome and its reason, from the reports of set-up, call and teardown."""
    if failures := [report.longreprtext for report in reports if report.failed]:
        return FAILED, "\n".join([*failures, *(text for _, text in reports[-1].sections)])
    for report in reports:
        if hasattr(report, "wasxfail"):
            return "xfailed", report.wasxfail
        if isinstance(report.longrepr, tuple):
            return NOT_RUN, report.longrepr[2].removeprefix("Skipped: ")
    return PASSED, ""


def pytest_collection_finish() -> None:
    send_message(kind="collected")  # The first test's time counts from here.


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    _reports.append(report)


def pytest_runtest_logfinish(nodeid: str) -> None:
    outcome, why = result_of(_reports)
    _reports.clear()
    send_message(kind="result", nodeid=nodeid, outcome=outcome, why=why)
