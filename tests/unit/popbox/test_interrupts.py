# SPDX-License-Identifier: BSD-2-Clause
"""Tests that signals and abandoned runs let a play clean up, without building a box."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from pyxdp_gossip.popbox.interrupts import SIGNALS, interruptible
from tests.box.situations.runner import plays
from tests.box.situations.runner.situation import Situation

# The play "endless" runs until it is interrupted. The play "failing" fails once that one runs.
FAKE_STAGE = """
import sys, time
from pathlib import Path
from pyxdp_gossip.popbox.interrupts import interruptible

name, how = sys.argv[1:]
started = Path(__file__).with_name("started")
if (name, how) == ("endless", "with"):
    with interruptible():
        try:
            started.touch()
            while True:
                time.sleep(0.05)
        finally:
            started.with_name("cleaned").touch()
while not started.exists():
    time.sleep(0.05)
sys.exit("failed")
"""


@pytest.fixture(autouse=True)
def harmless_signals() -> Iterator[None]:
    """Keeps a signal that is not handled from ending the test run."""
    before = {number: signal.signal(number, lambda *_: None) for number in SIGNALS}
    yield
    for number, handler in before.items():
        signal.signal(number, handler)


@pytest.mark.parametrize("first", SIGNALS)
def test_only_the_first_signal_interrupts(first: signal.Signals) -> None:
    before = signal.getsignal(first)
    with interruptible():
        with pytest.raises(KeyboardInterrupt):
            signal.raise_signal(first)
        for further in SIGNALS:
            signal.raise_signal(further)
    assert signal.getsignal(first) is before


def test_sighup_stays_ignored_under_nohup() -> None:
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    with interruptible():
        assert signal.getsignal(signal.SIGHUP) == signal.SIG_IGN


def test_closed_run_terminates_its_plays_and_waits_for_their_clean_up(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    (tmp_path / "fake_stage.py").write_text(FAKE_STAGE)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=":")
    chosen = [Situation(name, "", (), timeout_s=float("inf")) for name in ("endless", "failing")]
    with closing(plays.run(chosen, 2, "with", "fake_stage")) as finished:
        assert next(finished)[0] == "failing"
        assert not (tmp_path / "cleaned").exists()
    assert (tmp_path / "cleaned").exists()
