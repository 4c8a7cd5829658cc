# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the agent names the right interface if its own is a bridge port or was renamed."""

from __future__ import annotations

import signal

import pytest

from tests.kernel.agent_host import DEVICE, EVERYTHING, WAIT_TIMEOUT_S, AgentHost
from tests.kernel.cases import full
from tests.kernel.host_commands import lines

pytestmark = pytest.mark.slow

BRIDGED = f"{DEVICE} belongs to the bridge br0"
USE_BRIDGE = 'set [host] interface = "br0"'
RENAMED, USE_RENAMED = "lan0", 'set [host] interface = "lan0"'


def rename(host: AgentHost) -> None:
    for words in (f"{DEVICE} down", f"{DEVICE} name {RENAMED}", f"{RENAMED} up"):
        host.namespace.ip(f"link set {words}")


@pytest.mark.parametrize("address", [None, full("10.8.0.11")])
def test_bridge_port_is_refused_and_the_bridge_is_named(
    lone_agent: AgentHost, address: str | None
) -> None:
    lone_agent.namespace.ip("link add br0 type bridge")
    lone_agent.namespace.ip(f"link set {DEVICE} master br0")
    lone_agent.configure({"host": {"address": address}})
    assert lone_agent.refusal() == f"{BRIDGED}: {USE_BRIDGE}"
    (line,) = lines(lone_agent, "interface", "problem")
    assert line.endswith(f"{BRIDGED}; {USE_BRIDGE}")
    assert lone_agent.attached() == []


def test_running_agent_reports_that_its_interface_became_a_port(lone_agent: AgentHost) -> None:
    agent = lone_agent.start_synced()
    lone_agent.namespace.ip("link add br0 type bridge")
    lone_agent.namespace.ip(f"link set {DEVICE} master br0")
    assert agent.stderr is not None  # It is a pipe.
    line = next(line for line in agent.stderr if "interface_wrong" in line)
    assert BRIDGED in line
    assert USE_BRIDGE in line


def test_renamed_interface_is_found_by_its_address(lone_agent: AgentHost) -> None:
    rename(lone_agent)
    assert f"there are: lo, {RENAMED}" in lone_agent.refusal()
    lone_agent.configure({"host": {"address": lone_agent.address}})
    assert lone_agent.refusal().endswith(USE_RENAMED)
    (line,) = lines(lone_agent, "interface", "problem")
    assert line.endswith(USE_RENAMED)


def test_renamed_interface_is_found_by_the_previous_agents_program(
    lone_agent: AgentHost,
) -> None:
    agent = lone_agent.start_synced()
    agent.kill()
    agent.wait()
    rename(lone_agent)
    assert lone_agent.refusal().endswith(USE_RENAMED)


def test_running_agent_reports_that_its_interface_was_renamed(lone_agent: AgentHost) -> None:
    agent = lone_agent.start_synced()
    rename(lone_agent)
    assert agent.stderr is not None  # It is a pipe.
    # The line comes promptly, without waiting for the agent's next periodic check.
    line = next(line for line in agent.stderr if "was renamed" in line)
    assert f"{DEVICE} was renamed to {RENAMED}" in line
    assert USE_RENAMED in line
    assert lone_agent.counters(agent)["interface"] == "up"
    agent.send_signal(signal.SIGTERM)
    assert "was renamed" not in agent.communicate(timeout=WAIT_TIMEOUT_S)[1]


def test_alternative_name_of_any_length_names_the_interface(lone_agent: AgentHost) -> None:
    """Systemd gives each NIC alternative names of up to 127 characters."""
    name = "enp193s0f0np0-to-the-routers-of-rack-17"
    lone_agent.namespace.ip(f"link property add dev {DEVICE} altname {name}")
    lone_agent.configure({"host": {"interface": name}, "gossip": {"expect": 1}})
    agent = lone_agent.start_synced()
    assert lone_agent.attached() == EVERYTHING
    (line,) = lines(lone_agent, "interface", "ok")
    assert line.endswith(f"{name} is up (veth)")
    lone_agent.stop(agent)
