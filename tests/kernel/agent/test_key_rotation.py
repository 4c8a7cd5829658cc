# SPDX-License-Identifier: BSD-2-Clause
"""Tests that running agents reload their keys on SIGUSR2 without losing a member."""

from __future__ import annotations

import base64
import signal
import subprocess

import pytest

from pyxdp_gossip.api.client import send_request
from tests.kernel import nodes
from tests.kernel.agent_host import WAIT_TIMEOUT_S, AgentHost
from tests.kernel.nodes import Pair
from tests.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.linux61]

hosts = nodes.hosts

OLD = f"1 {base64.b64encode(bytes(range(32))).decode()}\n"
NEW = f"2 {base64.b64encode(bytes(range(1, 33))).decode()}\n"
THIRD = f"3 {base64.b64encode(bytes(range(2, 34))).decode()}\n"
Running = list[tuple[AgentHost, subprocess.Popen[str]]]


def rotate(running: Running, text: str) -> None:
    """Writes the key file of both hosts, and makes the agents reload it."""
    for host, process in running:
        (host.folder / "gossip.key").write_text(text)
        process.send_signal(signal.SIGUSR2)


def gossip(host: AgentHost, process: subprocess.Popen[str]) -> dict[str, int]:
    found: dict[str, int] = host.counters(process)["gossip"]
    return found


def wait_for_traffic(running: Running) -> None:
    """Waits until each host has received new datagrams. Heartbeats come ten times a second."""
    before = [gossip(*row)["datagrams_in"] for row in running]
    for row, count in zip(running, before, strict=True):
        wait_for(lambda row=row, count=count: gossip(*row)["datagrams_in"] > count + 5, "traffic")


def test_three_reloads_change_the_key_and_no_host_is_lost(hosts: Pair) -> None:
    running = [(host, host.start_synced()) for host in hosts]
    for text in (OLD + NEW, NEW + OLD, NEW):
        rotate(running, text)
        wait_for_traffic(running)
    for host, process in running:
        found = host.counters(process)
        assert set(found["members"].values()) == {"alive"}
        counts = found["gossip"]
        assert (counts["bad_seal"], counts["unknown_key"]) == (0, 0)
    for host, process in running:
        host.stop(process)


def test_invalid_key_file_changes_nothing_and_is_logged_in_one_line(hosts: Pair) -> None:
    host = hosts[0]
    process = host.start_synced()
    (host.folder / "gossip.key").write_text("what is this\n")
    process.send_signal(signal.SIGUSR2)
    assert host.counters(process)["synced"]
    process.send_signal(signal.SIGTERM)
    stderr = process.communicate(timeout=WAIT_TIMEOUT_S)[1]
    assert process.returncode == 0
    (line,) = (line for line in stderr.splitlines() if "not reloaded" in line)
    assert "gossip.key:1: expected" in line


def test_key_file_without_any_key_in_use_is_refused(hosts: Pair) -> None:
    host = hosts[0]
    host.start_synced()
    control = host.folder / "control.sock"
    (host.folder / "gossip.key").write_text(NEW)
    assert "(ids: 1)" in send_request(control, "reload")["error"]
    assert send_request(control, "status")["keys"] == [1]
    (host.folder / "gossip.key").write_text(OLD.replace("1 ", "2 "))
    assert "error" in send_request(control, "reload"), "the same secret by another id opens nothing"


@pytest.mark.full
def test_status_names_the_hosts_that_have_another_key_file(hosts: Pair) -> None:
    one, two = hosts
    for host in hosts:
        host.start_synced()

    def differ_after_reload() -> bool:
        # A reload also makes the agent compare its keys with those of the other hosts at once.
        send_request(two.folder / "control.sock", "reload")
        problems = send_request(two.folder / "control.sock", "status")["problems"]
        return any(problem["code"] == "keys_differ" for problem in problems)

    assert not differ_after_reload()
    (two.folder / "gossip.key").write_text(OLD + NEW)
    wait_for(differ_after_reload, "the difference")
    (one.folder / "gossip.key").write_text(OLD + NEW)
    send_request(one.folder / "control.sock", "reload")
    wait_for(lambda: not differ_after_reload(), "its end")


def test_key_passes_the_second_line_on_its_way_to_or_from_the_first(hosts: Pair) -> None:
    host, control = hosts[0], hosts[0].folder / "control.sock"
    host.start_synced()
    for text, is_refused, in_use in (
        (OLD + NEW + THIRD, False, [1, 2, 3]),
        (THIRD + OLD + NEW, True, [1, 2, 3]),
        (OLD + THIRD + NEW, False, [1, 3, 2]),
        (THIRD + NEW + OLD, True, [1, 3, 2]),
        (THIRD + OLD + NEW, False, [3, 1, 2]),
    ):
        (host.folder / "gossip.key").write_text(text)
        assert ("second line" in send_request(control, "reload").get("error", "")) == is_refused
        assert send_request(control, "status")["keys"] == in_use
