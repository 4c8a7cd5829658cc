# SPDX-License-Identifier: BSD-2-Clause
"""Tests the order of a run with a deadline, and that the run names what it has left."""

import os
import subprocess
import sys
import time

import pytest

from tests import rotation
from tools.paths import ROOT

FILES = [
    "tests/box/gossip/test_a.py",
    "tests/box/hand_off/test_b.py",
    "tests/box/situations/test_c.py",
    "tests/kernel/xdp/test_d.py",
]
# Whichever file runs first lets the deadline pass.
TEST_FILE = """
import time

def test_first():
    time.time = lambda real=time.time: real() + 7200
    assert {passes}

def test_second():
    pass
"""


def commit(checkout, name, at, text=""):
    (path := checkout / name).parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    author = ["-c", "user.name=test", "-c", "user.email=test@example.org"]
    environment = os.environ | {"GIT_COMMITTER_DATE": f"@{at} +0000"}
    for words in (["init"], ["add", "."], [*author, "commit", "-m", name]):
        subprocess.run(["git", *words], cwd=checkout, env=environment, check=True)


def test_each_file_comes_first_for_some_commit():
    orders = [rotation.in_order(reversed(FILES), [], f"{number:x}") for number in range(16, 20)]
    assert orders == [FILES[number:] + FILES[:number] for number in range(4)]


@pytest.mark.parametrize(
    ("path", "first"),
    [
        ("tests/box/situations/runner/judge.py", 2),
        ("pyxdp_gossip/agent/hand_off/takers.py", 1),
        ("pyxdp_gossip/dataplane/maps/pins.py", 3),
        ("tests/box/lab.py", 0),
        ("README.md", 0),
    ],
)
def test_touched_folder_runs_first(path, first):
    assert rotation.in_order(FILES, [path], "0") == [
        FILES[first],
        *FILES[:first],
        *FILES[first + 1 :],
    ]


def test_only_the_recent_commits_count_as_submitted(tmp_path):
    commit(tmp_path, "old/file", 1_000_000_000)
    commit(tmp_path, "new/a file", 1_000_100_000)
    commit(tmp_path, "newest/file", 1_000_103_600)
    assert rotation.submitted_paths(tmp_path) == {"new/a file", "newest/file"}


@pytest.mark.slow
@pytest.mark.parametrize("passes", [True, False])
def test_run_lists_what_is_left_at_the_deadline_and_keeps_its_result(tmp_path, passes):
    text = TEST_FILE.format(passes=passes)
    commit(tmp_path, "tests/unit/a/test_a.py", 1_000_000_000, text)
    commit(tmp_path, "tests/unit/b/test_b.py", 1_000_100_000, text)
    argv = [sys.executable, "-m", "pytest", "-p", "tests.conftest", "-n", "1", "-ra"]
    argv += ["--no-loadscope-reorder", f"--until={time.time() + 3600}"]
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    done = subprocess.run(argv, cwd=tmp_path, env=environment, capture_output=True, text=True)
    assert done.returncode == (not passes), done.stdout
    assert "= 3 tests were left at the deadline =" in done.stdout
    assert "   2 tests/unit/a/test_a.py\n   1 tests/unit/b/test_b.py\n" in done.stdout
    assert "SKIPPED" not in done.stdout
