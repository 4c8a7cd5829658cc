# SPDX-License-Identifier: BSD-2-Clause
"""Tests that an agent reports and restores programs and pins that other tools remove."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from pyxdp_gossip.agent.dataplane.programs import tc
from pyxdp_gossip.api.client import send_request
from pyxdp_gossip.linux import netlink
from tests.kernel.agent_host import DEVICE, EVERYTHING, AgentHost
from tests.kernel.cases import full
from tests.kernel.host_commands import detach
from tests.kernel.namespaces import command
from tests.kernel.others_program import pass_all
from tests.waiting import wait_for

pytestmark = pytest.mark.slow


def problems(host: AgentHost) -> dict[str, str]:
    """Returns the host's problems from `status`, as a map from code to text."""
    found = send_request(host.folder / "control.sock", "status")["problems"]
    return {problem["code"]: problem["text"] for problem in found}


def detach_program(host: AgentHost) -> None:
    command("bpftool", "link", "detach", "pinned", str(host.pins / "xdp"))


@pytest.mark.parametrize("plane", ["xsk", full("xdp")])
def test_xdp_program_is_attached_again(lone_agent: AgentHost, plane: str) -> None:
    host = lone_agent
    host.configure({"dataplane": {"plane": plane}})
    agent = host.start_synced()
    detach_program(host)
    assert agent.stderr
    assert any("XDP program was detached" in line for line in agent.stderr)
    wait_for(lambda: host.attached() == EVERYTHING, "the XDP program")
    assert "interface_wrong" not in problems(host)
    host.stop(agent)
    assert host.attached() == []


def test_foreign_xdp_program_is_a_problem_until_it_is_removed(
    lone_agent: AgentHost, tmp_path: Path
) -> None:
    host, others = lone_agent, pass_all(tmp_path)
    agent = host.start_synced()
    own = host.called_program()
    detach_program(host)
    host.namespace.ip(f"link set dev {DEVICE} xdp obj {others} sec xdp")
    wait_for(lambda: "interface_wrong" in problems(host), "the problem")
    assert "cannot be attached" in problems(host)["interface_wrong"]
    host.namespace.ip(f"link set dev {DEVICE} xdp off")
    wait_for(lambda: "interface_wrong" not in problems(host), "the end of the problem")
    assert (host.attached(), host.called_program()) == (EVERYTHING, own)
    host.stop(agent)
    assert host.attached() == []


@pytest.mark.parametrize("removed", ["", full("maps"), full("xdp")])
def test_removed_pins_are_restored_for_the_next_agent(lone_agent: AgentHost, removed: str) -> None:
    host = lone_agent
    agent = host.start_synced()
    there = sorted(host.pins.rglob("*"))
    gone = host.pins / removed
    shutil.rmtree(gone) if gone.is_dir() else gone.unlink()
    wait_for(lambda: sorted(host.pins.rglob("*")) == there, "the pins")
    assert detach(host)[0] == 2, "it still holds the lock"
    program = host.xdp_link()
    agent.kill()
    agent.wait()
    second = host.start_synced()
    assert host.xdp_link() == program
    assert second.stderr
    host.stop(second)
    assert host.attached() == []


def test_recreated_cgroup_and_emptied_tc_hook_get_their_programs_again(
    lone_agent: AgentHost,
) -> None:
    host = lone_agent
    agent = host.start_synced()
    host.cgroup.rmdir()  # Systemd does this when the proxy's service stops.
    assert host.namespace.run(lambda: tc.detach(host.pins, netlink.link(DEVICE).index))
    assert agent.stderr
    assert any("cgroup" in line and "No such file" in line for line in agent.stderr)
    host.cgroup.mkdir()
    wait_for(lambda: host.attached() == EVERYTHING, "everything")
    host.stop(agent)
    assert host.attached() == []
