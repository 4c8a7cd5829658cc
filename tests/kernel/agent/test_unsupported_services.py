# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a service is refused if its VIP is routed into a container, where it cannot work."""

from __future__ import annotations

import signal
from collections.abc import Callable

import pytest

from tests.kernel.agent_host import WAIT_TIMEOUT_S, AgentHost
from tests.kernel.host_commands import lines
from tests.kernel.namespaces import Namespace, connect
from tests.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.linux61]

ROUTED = "the VIP is routed out through c0 (`ip route get 198.51.100.1`)"


def route_away(host: AgentHost, container: Namespace) -> None:
    connect(host.namespace, "c0", container, "eth0")
    host.namespace.ip("route add 198.51.100.1/32 dev c0")


def test_vip_that_is_routed_into_a_container_is_refused(
    lone_agent: AgentHost, netns: Callable[[str], Namespace]
) -> None:
    route_away(lone_agent, netns("c"))
    assert ROUTED in lone_agent.refusal()
    assert ROUTED in " ".join(lines(lone_agent, "listener", "problem"))
    assert lone_agent.attached() == []


def test_vip_that_is_not_assigned_yet_is_accepted(lone_agent: AgentHost) -> None:
    lone_agent.namespace.ip("route add default via 10.8.0.1")
    lone_agent.stop(lone_agent.start_synced())


def test_reload_refuses_a_vip_that_is_routed_into_a_container(
    lone_agent: AgentHost, netns: Callable[[str], Namespace]
) -> None:
    agent = lone_agent.start_synced()
    lone_agent.tables["service"].append({"vip": "198.51.100.1", "port": 81, "protocol": "tcp"})
    route_away(lone_agent, netns("c"))
    lone_agent.configure({})
    agent.send_signal(signal.SIGUSR2)
    agent.send_signal(signal.SIGUSR1)
    wait_for(lone_agent.stats.exists, "the counters")
    agent.send_signal(signal.SIGTERM)
    log = agent.communicate(timeout=WAIT_TIMEOUT_S)[1]
    assert ROUTED in log
    assert "services added" not in log
