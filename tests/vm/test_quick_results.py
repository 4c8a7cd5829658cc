# SPDX-License-Identifier: BSD-2-Clause
"""Tests how `make test-linux61` selects tests and keeps their results, without booting a guest."""

import pytest

from tests.not_run import NOT_RUN
from tests.vm.quick.__main__ import collect
from tests.vm.quick.reporter import result_of
from tests.vm.quick.results import FAILED, PASSED, Results


def report(when, outcome, why=None):
    return pytest.TestReport("a.py::test", ("a.py", 1, "test"), {}, outcome, why, when)


def test_result_is_the_worst_of_all_phases():
    called = report("call", "passed")
    skipped = report("setup", "skipped", ("a.py", 1, "Skipped: too old"))
    assert result_of([called]) == (PASSED, "")
    assert result_of([called, report("teardown", "failed", "leak")]) == (FAILED, "leak")
    assert result_of([skipped, report("teardown", "passed")]) == (NOT_RUN, "too old")


def test_interrupted_run_resumes_with_what_has_not_passed(tmp_path):
    path, nodeids = tmp_path / "results.txt", ["a[after 1 s  or so]", "b", "c", "d"]
    first = Results(path, nodeids, resume=False)
    first.add(nodeids[0], FAILED, 1, "")
    first.add(nodeids[0], PASSED, 12345, "")
    first.add("b", FAILED, 1, "output\npassed 1 s  d")
    first.add("c", NOT_RUN, 0, "too old")
    resumed = Results(path, nodeids, resume=True)
    assert resumed.not_passed() == ["b", "c", "d"]
    assert resumed.counts() == {PASSED: 1, FAILED: 1, NOT_RUN: 1, "not reached": 1}
    assert Results(path, nodeids, resume=False).not_passed() == nodeids


@pytest.mark.slow
def test_selection_has_the_pops_that_the_manual_names():
    files = {nodeid.partition("::")[0] for nodeid in collect(["tests/box"])}
    assert len(files) >= 34
    assert {"tests/box/popbox/test_demo.py", "tests/box/commands/test_tutorial.py"} <= files
