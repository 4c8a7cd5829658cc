# SPDX-License-Identifier: BSD-2-Clause
"""Plays a few quick situations, and tests `make situations` end to end."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.box.situations.catalogue.index import SITUATIONS
from tests.box.situations.runner.stage import play, row_of
from tools.paths import ROOT

pytestmark = pytest.mark.slow

QUICK = (
    "second host sends to a client",
    "two HTTP/3 connections on one socket",
    "new clients while a proxy hangs",
)


@pytest.mark.usefixtures("no_box")
@pytest.mark.parametrize("name", QUICK)
def test_agents_keep_the_clients_that_the_control_loses(name: str) -> None:
    row = row_of(SITUATIONS[name])
    assert row.reasons == []
    assert row.with_agents.broken < row.without.broken


@pytest.mark.usefixtures("no_box")
def test_play_returns_the_problems_that_the_agents_log() -> None:
    assert "answers_unseen" in play(SITUATIONS["taker's replies leave unseen"], True).problems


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
