# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the operator's real commands disturb no client of a POP under load."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.box.host_commands import announcer
from tests.box.kept import KeepPop, MakeBox
from tests.box.lab import LabBox
from tests.waiting import WAIT_TIMEOUT_S

pytestmark = pytest.mark.slow

CLIENTS = 30
CLIENT = Path(__file__).with_name("short_lives.py")


@contextmanager
def clients(box: LabBox) -> Iterator[dict[str, Any]]:
    """Runs short connections during the block, and then fills the yielded dict with the results."""
    process = box.start_on_client(1, "lives", [sys.executable, str(CLIENT), box.vip, str(CLIENTS)])
    assert process.popen.stdout is not None
    process.popen.stdout.readline()
    result: dict[str, Any] = {}
    yield result
    process.popen.terminate()
    result |= json.loads(process.popen.stdout.readline())


@pytest.mark.full
def test_rolling_reboot_breaks_no_connection(make_box: MakeBox) -> None:
    box = make_box(hosts=3)
    box.start_agents()
    with clients(box) as result, announcer(box):
        time.sleep(2)
        for host in box.host_ids:
            assert "no session is left" in box.output(host, "drain", "--wait").lower()
            box.kill_host(host)
            box.boot_host(host)
            box.agent(host).spawn()
            box.agent(host).wait_ready()
        time.sleep(2)
    assert result["broken"] == []
    assert result["connections"] > 2 * CLIENTS


def test_rolling_upgrade_breaks_no_connection(keep_pop: KeepPop) -> None:
    pop = keep_pop()
    box = pop.box
    with clients(box) as result, announcer(box):
        for host in box.host_ids:
            box.output(host, "upgrade")
            agent = box.agent(host)
            assert agent.process is not None
            agent.process.popen.wait(WAIT_TIMEOUT_S)
            agent.forget()
            agent.spawn(pop.settings)
            agent.wait_ready()
    assert result["broken"] == []


@pytest.mark.full
def test_control_commands_report_the_state_of_a_live_pop(make_box: MakeBox) -> None:
    box = make_box(hosts=2)
    box.start_agents()
    with clients(box):
        time.sleep(1)
        status = json.loads(box.output(1, "status", "--json"))
        assert (status["host"], status["ready"], status["problems"]) == (1, True, [])
        assert [member["host"] for member in status["members"]] == [2]
        sessions = json.loads(box.output(1, "sessions", "--json"))
        assert sessions["count"] == len(sessions["sessions"]) > 0
        assert json.loads(box.output(1, "drain", "--check", "--json"))["takers"] == [2]
    assert box.output(2, "reload").startswith("reloaded")
    assert box.command(2, "owner", "203.0.113.99").returncode == 1
    box.output(2, "drain")
    assert box.command(2, "status").returncode == 1
    box.output(2, "undrain")
    box.output(2, "status")
