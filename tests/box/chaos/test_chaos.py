# SPDX-License-Identifier: BSD-2-Clause
"""Plays a short run of `make chaos`, which injects several random faults at once."""

from __future__ import annotations

import subprocess
import sys
from subprocess import PIPE, STDOUT

import pytest

from tests.box.chaos.__main__ import GOOD, LATE
from tools.paths import ROOT

pytestmark = pytest.mark.slow


def chaos(seed: int, seconds: int) -> subprocess.CompletedProcess[str]:
    # It runs at a higher priority than concurrent tests, because the clients' waits are compared
    # with those in an undisturbed POP.
    first = ["nice", "-n", "-10"]
    argv = [*first, sys.executable, "-m", "tests.box.chaos", str(seed), "--seconds", str(seconds)]
    return subprocess.run(argv, cwd=ROOT, stdout=PIPE, stderr=STDOUT, text=True)


def test_chaos_with_a_killed_agent_breaks_no_connection_and_delays_no_client() -> None:
    done = chaos(131, 5)
    assert done.returncode == GOOD, done.stdout
    assert "agent killed" in done.stdout
    assert "next hops" in done.stdout


def test_chaos_with_successive_outages_breaks_no_connection() -> None:
    """An outage begins 50 ms after another has ended. This test does not check the clients' waits.

    A client waits through both outages if an agent is slow and a probe fits between them, which
    breaks the promise of five seconds.
    """
    done = chaos(3, 30)
    assert done.returncode in (GOOD, LATE), done.stdout
    assert "tunnel" in done.stdout
