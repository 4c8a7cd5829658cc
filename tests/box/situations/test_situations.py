# SPDX-License-Identifier: BSD-2-Clause
"""Tests `make situations` end to end: two quick situations are played, evaluated and reported."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tools.paths import ROOT


@pytest.mark.full
def test_situations_measure_clients_without_and_with_agents(tmp_path: Path) -> None:
    result = tmp_path / "rows.json"
    argv = [sys.executable, "-m", "tests.box.situations", "--json", str(result)]
    argv += ["--only", "next hops changed once,agent killed"]
    done = subprocess.run(argv, cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    rows = json.loads(result.read_text())["rows"]
    assert [row["name"] for row in rows] == ["next hops changed once", "agent killed"]
    for row in rows:
        assert row["without"]["broken"] > 0, "the next hops moved no connection: nothing was tried"
        assert row["with_agents"]["broken"] == 0
        assert row["name"] in done.stdout
