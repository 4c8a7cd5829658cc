# SPDX-License-Identifier: BSD-2-Clause
"""Tests hosts that find each other through a members file that another program writes."""

from __future__ import annotations

import pytest

from tests.kernel import nodes
from tests.kernel.agent_settings import status
from tests.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.linux61]

hosts = nodes.hosts
BY_FILE = {"group": None, "port": 7946, "members_file": "members"}


def test_hosts_added_to_the_members_file_join_and_stay_without_it(hosts: nodes.Pair) -> None:
    one, two = hosts
    for host in hosts:
        host.configure({"gossip": BY_FILE})
    agents = [host.start() for host in hosts]
    wait_for(lambda: (one.folder / "control.sock").exists(), "the first agent")
    assert not one.ready.exists()
    # The file lists all hosts, including the one that reads it.
    (one.folder / "members").write_text(f"{one.address}\n{two.address}\n")
    wait_for(lambda: one.ready.exists() and two.ready.exists(), "both")
    (one.folder / "members").unlink()
    assert agents[0].stderr is not None  # It is a pipe.
    line = next(line for line in agents[0].stderr if "member list" in line)
    assert "[gossip] members_file" in line
    assert "No such file or directory" in line
    (member,) = status(one)["members"]
    assert (member["host"], member["state"]) == (2, "alive")


def test_wrong_line_is_reported_on_all_hosts_until_it_is_gone(hosts: nodes.Pair) -> None:
    def reported() -> list[str]:
        problems = (problem for host in hosts for problem in status(host)["pop_problems"])
        return [problem["text"] for problem in problems if problem["code"] == "members_invalid"]

    one, two = hosts
    path = one.folder / "members"
    path.write_text(f"{two.address}\n")
    for host in hosts:
        host.configure({"gossip": BY_FILE})
        host.start()
    wait_for(lambda: one.ready.exists() and two.ready.exists(), "both")
    assert reported() == []  # The second host has no file, which is allowed.
    path.write_text(f"{two.address}\n10.8.0.13 {'x' * 240}\n")
    one.stays_ready_until(lambda: len(reported()) == 2)
    assert all("members:2: '10.8.0.13 x" in text for text in reported())
    path.write_text(f"{two.address}\n")
    wait_for(lambda: not reported(), "the end of the problem")
