# SPDX-License-Identifier: BSD-2-Clause
"""Keeps the commands that these tests run in their own process from affecting later tests."""

from __future__ import annotations

import gc
import signal
import sys

import pytest

from pyxdp_gossip.cli.run import command


@pytest.fixture(autouse=True)
def confined_commands(monkeypatch: pytest.MonkeyPatch) -> None:
    """Disables what `run` and `export` do to a process that they expect to end with them."""
    # The log's thread may write after the test has ended, when pytest no longer captures its lines.
    monkeypatch.setattr(command, "LogWriter", lambda _: sys.stderr)
    # The child processes of later tests would inherit the blocked signals.
    monkeypatch.setattr(signal, "pthread_sigmask", lambda *_: set())
    monkeypatch.setattr(gc, "freeze", lambda: None)
