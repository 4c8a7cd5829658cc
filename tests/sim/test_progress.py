# SPDX-License-Identifier: BSD-2-Clause
"""Tests the simulator's progress line, which appears only on a terminal and not in the results."""

from __future__ import annotations

import io
import sys

import pytest
from click.testing import CliRunner

from tools.sim import __main__ as progress
from tools.sim.__main__ import main
from tools.sim.run import simulate


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


def test_progress_on_a_terminal_is_one_rate_limited_line(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(sys, "stderr", terminal := Terminal())
    monkeypatch.setattr(progress, "REFRESH_INTERVAL_S", 3600)
    line = progress.ProgressLine(2, 4.0)
    simulate(2, 0, seconds=4.0, calm=True, watch=line.on_tick)
    assert terminal.getvalue() == (
        "\r\x1b[K0 of 2 seeds, 0.00 of 4 virtual seconds, 0 events, 0 of 2 hosts active"
    )
    line.clear()
    line.clear()
    assert terminal.getvalue().endswith("hosts active\r\x1b[K")


def test_progress_is_not_shown_without_a_terminal() -> None:
    ran = CliRunner().invoke(main, ["--hosts", "2", "--seeds", "2", "--calm"])
    assert ran.stderr == ""
    assert ran.stdout == "2 seeds of 2 hosts, 4 virtual seconds each: 0 bad\n"


def test_progress_callback_does_not_change_the_simulation() -> None:
    seen: list[int] = []
    watched = simulate(5, 3, seconds=4.0, watch=lambda pop: seen.append(pop.now))
    assert watched == simulate(5, 3, seconds=4.0)
    assert seen == sorted(seen)
