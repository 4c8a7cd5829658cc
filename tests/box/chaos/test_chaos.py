# SPDX-License-Identifier: BSD-2-Clause
"""Plays a short run of `make chaos`, which injects several random faults at once."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tools.paths import ROOT

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("seed", "seconds", "faults"),
    [(131, 5, ["agent killed", "next hops"]), (3, 30, ["tunnel"])],
)
def test_chaos_run_breaks_no_guarantee(seed: int, seconds: int, faults: list[str]) -> None:
    # Run at a higher priority than concurrent tests, because the clients' waits are compared with
    # those in an undisturbed POP.
    first = ["nice", "-n", "-10"]
    argv = [*first, sys.executable, "-m", "tests.box.chaos", str(seed), "--seconds", str(seconds)]
    done = subprocess.run(argv, cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    assert all(fault in done.stdout for fault in faults)
