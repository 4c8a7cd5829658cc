# SPDX-License-Identifier: BSD-2-Clause
"""Tests `[dataplane] run_priority` on this machine, whose kernel or libxdp may not support it."""

from __future__ import annotations

import signal

import pytest

from pyxdp_gossip.linux.bpf import dispatcher
from tests.kernel.agent_host import AgentHost


def test_program_runs_in_a_dispatcher_or_the_agent_reports_why_not(lone_agent: AgentHost) -> None:
    lone_agent.configure({"dataplane": {"run_priority": 50}})
    why = dispatcher.obstacle()
    if why:
        assert why in lone_agent.refusal()
    else:
        agent = lone_agent.start_synced()
        assert list(lone_agent.pins.glob("entry*"))
        lone_agent.stop(agent)
    assert lone_agent.attached() == []


@pytest.mark.full
def test_predecessor_stays_attached_if_no_dispatcher_is_available(lone_agent: AgentHost) -> None:
    agent = lone_agent.start_synced()
    before = lone_agent.xdp_program()
    agent.send_signal(signal.SIGHUP)
    agent.wait()
    lone_agent.configure({"dataplane": {"run_priority": 50}})
    why = dispatcher.obstacle()
    if why:
        assert why in lone_agent.refusal()
        assert lone_agent.xdp_program() == before
    else:
        lone_agent.stop(lone_agent.start_synced())
        assert lone_agent.attached() == []
