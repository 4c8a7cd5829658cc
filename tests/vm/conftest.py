# SPDX-License-Identifier: BSD-2-Clause
"""Runs the tests of the guest folders inside virtual machines, and relays their reports.

The tests are collected on this machine, and each folder runs in a single boot of its guest.
`guest/` uses a recent kernel, and `guest61/` and `guest612/` those of Debian 12 and 13. `nics/`
uses emulated NICs that have the same drivers as real hardware.

This file is loaded on both sides. On this machine, a guest test is an ordinary pytest item, and
running it means waiting for its reports. The guest gets the names of the selected tests as
arguments, runs them as usual, and writes each report to the serial port.
"""

from __future__ import annotations

import json
import os
from collections.abc import Generator
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import pytest

from tests.conftest import IN_GUEST, SUMMARY_KEY
from tests.not_run import needs_of
from tools import needs
from tools.debian_packages import NICS, OLDEST, RELEASES, STABLE, SUITE

if TYPE_CHECKING:
    from tests.vm.guest_run import GuestRun

HERE: Final = Path(__file__).resolve().parent
GUEST_SUITES: Final = {  # Maps each test folder to the kernel of its guest.
    HERE / "guest": SUITE,
    HERE / "guest61": OLDEST,
    HERE / "guest612": STABLE,
    HERE / "nics": NICS,
}
# The tests in these folders run on this machine, and boot their own guests.
OWN_GUESTS: Final = frozenset((HERE / "pair", HERE / "mixed", HERE / "nic_bench", HERE / "no_ipv6"))
# This environment variable selects the guest tests: "all", only the "core" tests, only the core
# tests on the two "oldest" kernels, or none ("off").
SWITCH: Final = "ZEROCOPY"
CHOICES: Final = ("all", "core", "oldest", "off")
RUNS: Final = pytest.StashKey[dict[Path, "GuestRun"]]()
LEFT_OUT: Final = pytest.StashKey[int]()


def pytest_configure(config: pytest.Config) -> None:
    """Registers the marker for the guest tests that `make test-slow` runs."""
    config.addinivalue_line("markers", "core: a guest's test that `make test-slow` runs")


def _guest_of(item: pytest.Item) -> Path | None:
    return _guest_of_file(item.path)


@cache
def _guest_of_file(path: Path) -> Path | None:
    return next((folder for folder in GUEST_SUITES if folder in path.parents), None)


def _choice() -> str:
    choice = os.environ.get(SWITCH, "") or "all"
    if choice not in CHOICES:
        raise pytest.UsageError(f"{SWITCH} is {choice!r}, expected one of {', '.join(CHOICES)}")
    return choice


def _is_selected(item: pytest.Item, choice: str) -> bool:
    guest = _guest_of(item)
    if choice == "all" or (guest is None and item.path.parent not in OWN_GUESTS):
        return True
    if choice == "off" or not item.get_closest_marker("core"):
        return False
    return choice == "core" or (guest is not None and GUEST_SUITES[guest] in RELEASES)


def pytest_itemcollected(item: pytest.Item) -> None:
    """Keeps every test that boots a guest out of `make test`, and leaves timeouts to `GuestRun`."""
    if item.path.parent != HERE:
        item.add_marker("slow")
    if not IN_GUEST and _guest_of(item):
        # A timeout in `pytest_runtest_protocol` would end the whole run with an internal error.
        item.add_marker(pytest.mark.timeout(0), append=False)


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Deselects the tests that SWITCH excludes, and keeps their number for the summary."""
    if IN_GUEST:
        return
    choice = _choice()
    out = [item for item in items if not _is_selected(item, choice)]
    config.stash[LEFT_OUT] = len(out)
    if out:
        config.hook.pytest_deselected(items=out)
        items[:] = [item for item in items if item not in set(out)]


def _summary_lines(config: pytest.Config) -> list[str]:
    """Returns the summary lines: which guests ran, and how many tests were deselected."""
    lines = [f"guest: {run.summary}" for run in config.stash.get(RUNS, {}).values()]
    count = config.stash.get(LEFT_OUT, 0)
    if count and _choice() == "off":
        what = f"all {count} tests of the guest with true zero-copy were LEFT OUT"
        lines.append(f"{SWITCH}=off: {what}")
    elif count:
        lines.append(f"guest: {count} more tests run with `make test-zerocopy`")
    return lines


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:
    """Prints the summary of the guests."""
    for line in _summary_lines(config):
        terminalreporter.write_line(line)


def pytest_sessionfinish(session: pytest.Session) -> None:
    """Passes the summary lines from a parallel worker process to the main pytest process."""
    output = getattr(session.config, "workeroutput", None)
    if output is not None:
        output[SUMMARY_KEY] = _summary_lines(session.config)


def _run_of(folder: Path, item: pytest.Item) -> GuestRun:
    runs = item.config.stash.setdefault(RUNS, {})
    if folder not in runs:
        from tests.vm.guest_run import GuestRun  # The guest skips this import, which is slow there.

        for other in runs.values():
            other.close()  # Only one guest runs at a time.
        items = [other for other in item.session.items if _guest_of(other) == folder]
        chosen = [test.nodeid for test in items if not needs.missing(*needs_of(test))]
        runs[folder] = GuestRun(chosen, GUEST_SUITES[folder])
        item.config.add_cleanup(runs[folder].close)
    return runs[folder]


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item, nextitem: pytest.Item | None) -> bool | None:
    """Waits for the guest's reports of a test, and logs them as if the test had run here."""
    folder = _guest_of(item)
    if IN_GUEST or folder is None or needs.missing(*needs_of(item)):
        return None
    run = _run_of(folder, item)
    hook = item.ihook
    hook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
    for data in run.reports(item.nodeid):
        report = hook.pytest_report_from_serializable(config=item.config, data=data)
        if isinstance(report.longrepr, list):  # For a skipped test, pytest expects a tuple.
            report.longrepr = tuple(report.longrepr)
        hook.pytest_runtest_logreport(report=report)
    hook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
    item.session._setupstate.teardown_exact(nextitem)  # Tears down earlier local tests' fixtures.
    return True


# ---- Hooks that run in the guest ----


def _send_message(**what: Any) -> None:
    with open(IN_GUEST, "w") as port:
        port.write(json.dumps(what, default=str) + "\n")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_logreport(report: pytest.TestReport) -> Generator[None, None, None]:
    """Sends each test report from the guest to the serial port."""
    yield
    if IN_GUEST:
        _send_message(kind="report", report=_serializable(report))


def _serializable(report: pytest.TestReport) -> dict[str, Any]:
    from _pytest.reports import pytest_report_to_serializable

    return pytest_report_to_serializable(report) or {}


def pytest_runtest_logfinish(nodeid: str) -> None:
    """Sends a message from the guest that all reports of this test are complete."""
    if IN_GUEST:
        _send_message(kind="finished", nodeid=nodeid)
