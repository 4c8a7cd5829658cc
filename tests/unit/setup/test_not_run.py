# SPDX-License-Identifier: BSD-2-Clause
"""Runs pytest on a machine that lacks something, and lists the sources without a repository."""

import os
import subprocess
import sys

import pytest

from tests.source_files import source_files
from tools.paths import ROOT

CONFTEST = """
from tests.not_run import NotRun

def pytest_configure(config):
    config.addinivalue_line("markers", "needs")
    config.pluginmanager.register(NotRun())
"""
TESTS = """
import pytest
from tools import needs

def test_plain(): pass

def test_late(): needs.require("history")

@pytest.mark.needs("history", "debian")
def test_marked(): assert False
"""
KERNEL_TESTS = """
import os, pytest

@pytest.mark.needs(linux=os.uname().release)
def test_this_kernel(): pass

@pytest.mark.needs(linux="100.2")
def test_later_kernel(): assert False
"""


@pytest.mark.slow
@pytest.mark.parametrize(("strict", "status"), [("", 0), ("1", 1)])
def test_run_ends_with_one_line_for_each_missing_thing(tmp_path, strict, status):
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "test_some.py").write_text(TESTS)
    machine = {"GIT_DIR": str(tmp_path), "ZEROCOPY": "off", "STRICT": strict}
    environment = {"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT), **machine}
    command = [sys.executable, "-m", "pytest", "-ra", "-n", "1"]
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)
    assert done.returncode == status, done.stdout
    *_, total, history, debian = done.stdout.splitlines()
    assert "1 passed, 2 not run" in total
    assert "2 tests did not run: git's history" in history
    assert "1 test did not run: the guests" in debian
    assert done.stdout.count("--unshallow") == 1


def test_old_kernel_is_reported_with_the_minimum_and_fails_no_strict_run(tmp_path):
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "test_some.py").write_text(KERNEL_TESTS)
    environment = {"PYTHONPATH": str(ROOT), "STRICT": "1", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest"]
    output = subprocess.check_output(command, cwd=tmp_path, env=environment, text=True)
    *_, total, obstacle = output.splitlines()
    assert "1 passed, 1 not run" in total
    assert obstacle == "1 test did not run: the kernel is too old; use Linux 100.2 or newer"


def test_archive_lists_its_sources_without_the_ignored_files(tmp_path):
    for name in ("a b.py", "a.so", ".gitignore"):
        (tmp_path / name).write_text("*.so\n")
    assert source_files(tmp_path) == [".gitignore", "a b.py"]
