# SPDX-License-Identifier: BSD-2-Clause
"""Tests that each command that builds boxes removes them when a signal ends it."""

from __future__ import annotations

import os
import subprocess
import sys
from contextlib import suppress
from signal import SIGHUP, SIGTERM, Signals

import pytest

from pyxdp_gossip.popbox import cgroups, leftovers
from tests.waiting import wait_for
from tools.paths import ROOT

SITUATIONS = ["tests.box.situations", "--only", "connections idle for long"]
COMBINATIONS = ["tests.box.combinations", "mtu=9000"]
CHAOS = ["tests.box.chaos", "1", "2"]
DEMO = ["pyxdp_gossip", "demo"]


def boxes_in(session: int) -> dict[int, list[int]]:
    """Maps each box that a process of this session has built to the processes that run in it."""
    found = {}
    for pid in leftovers.find_all():
        with suppress(ProcessLookupError):
            if os.getsid(pid) == session and (
                inside := cgroups.processes(leftovers.box_cgroup(pid))
            ):
                found[pid] = inside
    return found


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "number", "status"),
    [
        pytest.param(SITUATIONS, SIGTERM, 1, id="situations-SIGTERM"),
        pytest.param(SITUATIONS, SIGHUP, 1, id="situations-SIGHUP"),
        pytest.param(COMBINATIONS, SIGTERM, 1, id="combinations-SIGTERM"),
        pytest.param(CHAOS, SIGHUP, 2, id="chaos-SIGHUP"),
        pytest.param(DEMO, SIGHUP, 0, id="demo-SIGHUP"),
    ],
)
def test_signal_leaves_no_box_and_no_process(
    words: list[str], number: Signals, status: int
) -> None:
    # The tests may run under `nohup`, whose ignored SIGHUP the command would inherit.
    argv = ["env", "--default-signal=HUP", sys.executable, "-m", *words]
    with subprocess.Popen(argv, cwd=ROOT, start_new_session=True) as command:
        try:
            boxes = wait_for(lambda: boxes_in(command.pid), "a box", poll_s=0.1)
        finally:
            command.send_signal(number)
    assert [pid for inside in boxes.values() for pid in inside if not cgroups.has_ended(pid)] == []
    assert not boxes.keys() & leftovers.find_all()
    assert command.returncode == status
