# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a run of pytest does not depend on the user's shell or on the newest packages."""

import os
import re
import subprocess
import sys
import tomllib

from tools.paths import ROOT

SHELL = """trap '' HUP INT; umask 077; ulimit -Sn 256
FORCE_COLOR=1 COLUMNS=60 http_proxy=http://127.0.0.1:0 EXAMPLES=5 exec "$@"
"""
INNER_TEST = """
import os, signal, subprocess
from hypothesis import settings
from tools.apt import run

def test_inner():
    os.kill(os.getpid(), signal.SIGHUP)  # The run itself outlasts its terminal.
    for number in (signal.SIGHUP, signal.SIGINT):
        assert subprocess.call(["sh", "-c", f"kill -{number} $$"]) == -number
    script = "echo $FORCE_COLOR $COLUMNS $http_proxy; umask; [ $(ulimit -Sn) -gt 256 ]"
    assert subprocess.check_output(["sh", "-c", script]).split() == [b"0022"]
    assert run("printenv", "http_proxy").strip() == "http://127.0.0.1:0"
    assert settings().derandomize
"""


def test_shell_reaches_only_the_downloads(tmp_path):
    (tmp_path / "test_inner.py").write_text(INNER_TEST)
    argv = ["sh", "-c", SHELL, "sh", sys.executable, "-m", "pytest", "-p", "tests.conftest"]
    variables = {"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT)}
    done = subprocess.run(argv, cwd=tmp_path, env=variables, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


def test_constraints_bound_every_dependency_from_above():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    required = project["dependencies"] + project["optional-dependencies"]["dev"]
    bounded = re.findall(r"^([\w-]+)<\d", (ROOT / "packages/constraints.txt").read_text(), re.M)
    assert {re.match(r"[\w-]+", line)[0] for line in required} <= set(bounded)
