# SPDX-License-Identifier: BSD-2-Clause
"""Tests a change between native and generic XDP, which a restart does not apply."""

from __future__ import annotations

import signal

import pytest

from tests.kernel.agent_host import WAIT_TIMEOUT_S, AgentHost
from tests.kernel.commands import run_command
from tests.kernel.host_commands import lines

pytestmark = [pytest.mark.slow, pytest.mark.linux61]


@pytest.mark.parametrize(("old", "new"), [("auto", "skb"), ("skb", "native")])
def test_kept_mode_is_reported_until_the_agent_has_left(
    lone_agent: AgentHost, old: str, new: str
) -> None:
    def output_of(name: str) -> str:
        words = name, "--config", str(lone_agent.config)
        return run_command(*words, namespace=lone_agent.namespace.name).stdout

    lone_agent.configure({"dataplane": {"mode": old}})
    lone_agent.stop(lone_agent.start_synced(), signal.SIGHUP)
    lone_agent.configure({"dataplane": {"mode": new}})
    agent = lone_agent.start_synced()
    assert "warning, mode: " in output_of("status")
    assert "`pyxdp-gossip leave`" in lines(lone_agent, "mode", "warning")[0]

    output_of("leave")
    assert "mode not applied" in agent.communicate(timeout=WAIT_TIMEOUT_S)[1]
    assert lone_agent.counters(lone_agent.start_synced())["attached"] == new
    assert "warning, mode: " not in output_of("status")
