# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a host that is isolated by mistake reports why, and is not announced."""

from __future__ import annotations

import signal
import subprocess
from pathlib import Path
from typing import Any

import pytest

from pyxdp_gossip.api.client import send_request
from pyxdp_gossip.cli.status_view import format_status
from pyxdp_gossip.errors import HostError
from tests.kernel.agent_host import DEVICE, WAIT_TIMEOUT_S, AgentHost
from tests.kernel.agent_settings import UNIT_CAPABILITIES, status
from tests.kernel.cases import full
from tests.kernel.commands import run_command
from tests.kernel.nodes import Pair, hosts
from tests.waiting import wait_for
from tools.paths import ROOT

pytestmark = pytest.mark.slow

__all__ = ["hosts"]
UNIT = ROOT / "examples" / "systemd" / "pyxdp-gossip.service"
MEMBERS = {"group": None, "port": 7946}


def pop_problems(host: AgentHost) -> list[dict[str, Any]]:
    """Returns the POP's problems as this host reports them.

    `no_listener` is omitted, because no proxy runs in these tests.
    """
    return [problem for problem in status(host)["pop_problems"] if problem["code"] != "no_listener"]


def codes(host: AgentHost) -> set[str]:
    return {problem["code"] for problem in status(host)["problems"]}


def wait_synced(host: AgentHost, agent: subprocess.Popen[str]) -> None:
    """Waits until the join has ended, whatever its result."""

    def answers() -> bool:
        assert agent.poll() is None, agent.communicate()[1]
        try:
            return bool(status(host)["waits_for"] != "the other hosts' sessions")
        except HostError:
            return False

    wait_for(answers, "the end of the join")


def log_of(agent: subprocess.Popen[str]) -> str:
    agent.send_signal(signal.SIGTERM)
    return agent.communicate(timeout=WAIT_TIMEOUT_S)[1]


def test_host_with_another_key_waits_and_names_the_host_it_cannot_decrypt(hosts: Pair) -> None:
    one, two = hosts
    one.start_synced()
    (two.folder / "gossip.key").write_text(f"1 {'B' * 43}=\n")
    agent = two.start()
    wait_synced(two, agent)
    wait_for(
        lambda: status(two)["waits_for"] == "hosts whose gossip it cannot read", "what it says"
    )
    assert not two.ready.exists()
    assert "bad_seal" in codes(two)
    assert f"gossip from {one.address}" in log_of(agent)


def filter_gossip(host: AgentHost) -> None:
    for words in (
        "add table inet closed",
        "add chain inet closed in { type filter hook input priority 0 ; }",
        "add rule inet closed in udp dport 7946 drop",
    ):
        host.namespace.exec(f"nft {words}")


@pytest.mark.full
def test_behind_a_filter_a_host_that_expects_others_waits(hosts: Pair) -> None:
    one, two = hosts
    one.start_synced()
    filter_gossip(two)
    two.configure({"gossip": {"expect": 2}})
    agent = two.start()
    wait_synced(two, agent)
    assert status(two)["waits_for"] == "1 more host"
    assert not two.ready.exists()
    wait_for(lambda: "alone" in codes(two), "the problem")
    send_request(two.folder / "control.sock", "ready")  # The operator overrides the wait.
    wait_for(two.ready.exists, "the ready file")
    log = log_of(agent)
    assert "7946 between the hosts; without multicast on xg0, list a running host" in log


@pytest.mark.full
def test_members_that_do_not_exist_are_waited_for(hosts: Pair) -> None:
    one, _ = hosts
    one.configure({"gossip": {**MEMBERS, "members": ["10.8.0.77"]}})
    agent = one.start()
    wait_synced(one, agent)
    assert not one.ready.exists()
    assert status(one)["waits_for"] == "1 more host"


def test_without_a_link_no_host_is_announced(hosts: Pair) -> None:
    one, two = hosts
    two.namespace.ip(f"link set {DEVICE} down")
    agent = one.start()
    wait_synced(one, agent)
    assert status(one)["waits_for"] == "its interface"
    assert not one.ready.exists()
    two.namespace.ip(f"link set {DEVICE} up")
    wait_for(one.ready.exists, "the ready file")


@pytest.mark.full
def test_host_that_loses_all_others_reports_it_and_keeps_serving(hosts: Pair) -> None:
    one, two = hosts
    first = one.start_synced()
    two.start_synced()
    one.stop(first)
    wait_for(lambda: "alone" in codes(two), "the problem")
    assert two.ready.exists()


@pytest.mark.full
def test_any_host_reports_the_problems_of_another_host(hosts: Pair) -> None:
    """A service that only one host has is shown too, but it is not a problem of either host."""
    one, two = hosts
    one.start_synced()
    two.configure({"service": {"port": 8443}})
    second = two.start_synced()
    of_one = {"service": "tcp 198.51.100.1:80", "hosts": 1, "of": 2}
    wait_for(
        lambda: any(of_one.items() <= row.items() for row in status(one)["services"]),
        "the other host's services",
    )
    assert "tcp 198.51.100.1:80: 1 of 2 hosts" in format_status(status(one))
    wait_for(
        lambda: pop_problems(one) == pop_problems(two) == [],
        "both hosts to find nothing wrong",
    )
    second.kill()
    wait_for(lambda: pop_problems(one), "the problem")
    (problem,) = pop_problems(one)
    assert (problem["host"], problem["code"]) == (2, "agent_down_2")
    shown = run_command("status", "--socket", str(one.folder / "control.sock"))
    assert shown.returncode == 1
    assert "\nhost 2: agent_down_2, since " in shown.stdout


@pytest.mark.needs
def test_systemd_accepts_the_example_unit(tmp_path: Path) -> None:
    text = UNIT.read_text().replace("/usr/bin/pyxdp-gossip", "/bin/true")
    (tmp_path / UNIT.name).write_text(text)
    verified = subprocess.run(
        ["systemd-analyze", "verify", tmp_path / UNIT.name], capture_output=True
    )
    assert (verified.returncode, verified.stderr) == (0, b"")


@pytest.mark.parametrize("plane", ["xsk", full("xdp")])
def test_capabilities_of_the_systemd_unit_are_enough(lone_agent: AgentHost, plane: str) -> None:
    """The privileges are the capabilities that examples/systemd/pyxdp-gossip.service keeps."""
    rows = [row for row in UNIT.read_text().splitlines() if row.startswith("CapabilityBound")]
    line, dropped = rows
    assert dropped == "CapabilityBoundingSet=CAP_SYS_ADMIN"
    named = {name.removeprefix("CAP_").lower() for name in line.partition("=")[2].split()}
    assert named == set(UNIT_CAPABILITIES.replace("+", "").split(","))
    lone_agent.configure({"dataplane": {"plane": plane}, "control": {"group": "adm"}})
    drop = (
        "setpriv",
        f"--bounding-set=-all,{UNIT_CAPABILITIES}",
        "--inh-caps=-all",
        "--no-new-privs",
    )
    agent = lone_agent.start_synced(through=drop)
    assert (lone_agent.folder / "control.sock").group() == "adm"
    assert lone_agent.counters(agent)["mode"] == {"xsk": "copy", "xdp": "xdp"}[plane]
    lone_agent.stop(agent)
    assert lone_agent.attached() == []
