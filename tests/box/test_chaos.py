# SPDX-License-Identifier: BSD-2-Clause
"""Random faults, several at once: a short run, as `make chaos` plays them by the hour."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
SEED = 131
"""Agents are killed and upgraded while the next hops change."""


def test_no_promise_breaks_while_several_things_fail() -> None:
    # before the tests that run beside it: clients' waits are compared with those of a quiet POP
    first = ["nice", "-n", "-10"]
    argv = [*first, sys.executable, "-m", "tests.box.chaos", str(SEED), "--seconds", "5"]
    done = subprocess.run(argv, cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "agent killed" in done.stdout
    assert "next hops" in done.stdout
