# SPDX-License-Identifier: BSD-2-Clause
"""The idle time of a host, by its /proc/uptime."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace

import pytest

from pyxdp_gossip.agent import idle_time
from pyxdp_gossip.agent.idle_time import IdleTime


@pytest.fixture
def uptime(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Path:
    clock = SimpleNamespace(monotonic=iter([0, 0.1, 0.5, 0.6, 1.0]).__next__)
    monkeypatch.setattr(idle_time, "time", clock)
    monkeypatch.setattr(idle_time, "UPTIME", tmp_path / "uptime")
    return tmp_path / "uptime"


def test_it_is_that_of_the_last_whole_window(uptime: Path) -> None:
    uptime.write_text("50.00 700.00\n")
    idle = IdleTime()
    assert idle.processors() == 1
    uptime.write_text("50.50 702.00\n")
    assert [idle.processors() for _ in range(3)] == [4, 4, 0]


@pytest.mark.usefixtures("uptime")
def test_without_the_file_one_processor_counts_as_idle() -> None:
    idle = IdleTime()
    assert [idle.processors() for _ in range(4)] == [1] * 4
