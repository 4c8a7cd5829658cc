# SPDX-License-Identifier: BSD-2-Clause
"""Plays a short run of `make chaos`, which injects several random faults at once."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.box.chaos.__main__ import GOOD, LATE
from tools.paths import ROOT

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("seed", "seconds", "faults", "statuses"),
    [
        (131, 5, ["agent killed", "next hops"], [GOOD]),
        # Here an outage begins 50 ms after another has ended. A client waits through both if an
        # agent is slow and a probe fits between them. test_grace_period.py checks the times.
        (3, 30, ["tunnel"], [GOOD, LATE]),
    ],
)
def test_chaos_run_breaks_no_guarantee(seed, seconds, faults, statuses) -> None:
    # Run at a higher priority than concurrent tests, because the clients' waits are compared with
    # those in an undisturbed POP.
    first = ["nice", "-n", "-10"]
    argv = [*first, sys.executable, "-m", "tests.box.chaos", str(seed), "--seconds", str(seconds)]
    done = subprocess.run(argv, cwd=ROOT, capture_output=True, text=True)
    assert done.returncode in statuses, done.stdout + done.stderr
    assert all(fault in done.stdout for fault in faults)
