# SPDX-License-Identifier: BSD-2-Clause
"""Plays a short run of `make chaos`, which injects several random faults at once."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tools.paths import ROOT

pytestmark = pytest.mark.slow

SEED = 131
"""A seed that kills and upgrades agents while the next hops change."""


def test_chaos_run_breaks_no_guarantee() -> None:
    # Run at a higher priority than concurrent tests, because the clients' waits are compared with
    # those in an undisturbed POP.
    first = ["nice", "-n", "-10"]
    argv = [*first, sys.executable, "-m", "tests.box.chaos", str(SEED), "--seconds", "5"]
    done = subprocess.run(argv, cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "agent killed" in done.stdout
    assert "next hops" in done.stdout
