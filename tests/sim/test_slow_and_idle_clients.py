# SPDX-License-Identifier: BSD-2-Clause
"""Tests that slow clients keep their connections, and that the simulator reports harm to them."""

from __future__ import annotations

import pytest

from pyxdp_gossip.event_records import EventKind
from pyxdp_gossip.gossip.events import RetransmitWanted
from pyxdp_gossip.gossip.reset import verdicts
from pyxdp_gossip.gossip.reset.failed_hosts import FailedHosts
from pyxdp_gossip.gossip.reset.owner_check import CheckState
from pyxdp_gossip.gossip.reset.verdicts import QueryResult
from tests.sim.joined_pop import PROPAGATION_NS, pop_of
from tools.sim import datapath
from tools.sim.host import record
from tools.sim.network import MS
from tools.sim.pop import Simulation
from tools.sim.run import simulate

CLIENT = 1


def pop_with_session() -> Simulation:
    """Returns a POP in which host 1 has the client's socket, and all three tables list it."""
    pop = pop_of(3)
    pop.open(CLIENT, pop.hosts[1])
    pop.run_until(pop.now + PROPAGATION_NS)
    return pop


def stall(pop: Simulation, *, has_segment: bool) -> None:
    """Makes the client retransmit to host 2 for as long as a slow client does."""
    pop.stall(CLIENT, pop.hosts[2], has_segment=has_segment)
    while pop.slow:
        pop.run_until(pop.now + 100 * MS)


def prompt(pop: Simulation, number: int, session: int = 1) -> None:
    host = pop.hosts[number]
    assert host.core is not None
    event = RetransmitWanted(record(EventKind.RETRANSMIT, CLIENT, session=session).pack())
    pop.on_event(host, host.core, event)


# ---- slow clients ----


@pytest.mark.parametrize("has_segment", [False, True])
def test_a_slow_client_is_not_reset(has_segment: bool) -> None:
    pop = pop_with_session()
    stall(pop, has_segment=has_segment)
    assert pop.violations == []
    assert pop.counts["asked"] > 0
    assert (pop.counts["prompted"] > 0) is not has_segment


def test_a_slow_client_retransmits_when_it_is_prompted() -> None:
    pop = pop_with_session()
    pop.stall(CLIENT, pop.hosts[2], has_segment=False)
    prompt(pop, 2)
    pop.run_until(pop.now + 10 * MS)
    assert pop.counts["repeated"] == 1


@pytest.mark.parametrize(
    ("has_segment", "finding"), [(False, QueryResult.INCONCLUSIVE), (True, QueryResult.FOUND)]
)
def test_simulator_detects_the_reset_of_a_slow_client(
    has_segment: bool, finding: QueryResult, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The injected bug resets a client that still retransmits after the grace period."""

    def give_up(self, check, query, now):
        if now < self._grace.ends_at(check.since):
            self._pending.schedule_retry(check, now)
        else:
            self._reset_client(check, query)

    monkeypatch.setitem(verdicts._STEPS, (CheckState.RETRANSMITTING, finding), give_up)
    pop = pop_with_session()
    stall(pop, has_segment=has_segment)
    assert "client 1 of host 1 was reset by host 2" in pop.violations[0]
    results = (simulate(6, seed, seconds=6.0, calm=True) for seed in range(5))
    assert any("was reset by host" in line for result in results for line in result.violations)


# ---- retransmissions of a session that no table has ----


def pop_with_unknown_session() -> Simulation:
    """Returns a POP in which host 1 has the client's socket, but no agent to announce it."""
    pop = pop_of(3)
    pop.hosts[1].kill_agent()
    pop.open(CLIENT, pop.hosts[1])
    return pop


@pytest.mark.parametrize("has_agent", [False, True])
def test_incomplete_tables_keep_retransmissions_from_the_stack(has_agent: bool) -> None:
    """If host 2 has no agent, the agent of host 3 probes it."""
    pop = pop_with_unknown_session()
    if not has_agent:
        pop.hosts[2].kill_agent()
    stall(pop, has_segment=False)
    assert pop.violations == []
    assert pop.counts["packets_flood"] > (0 if has_agent else 5)


def test_a_timeout_for_unknown_sessions_is_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    """The injected bug makes host 2's XDP program ignore the probes of the agent acting for it."""
    monkeypatch.setattr(datapath, "PROBED_NS", 0)
    pop = pop_with_unknown_session()
    pop.hosts[2].kill_agent()
    stall(pop, has_segment=False)
    assert "client 1 of host 1 was answered by host 2 (over)" in pop.violations[0]


def test_unknown_session_is_reset_by_the_stack_if_no_agent_runs() -> None:
    pop = pop_of(3)
    for host in pop.hosts.values():
        host.kill_agent()
    pop.packet(CLIENT, pop.hosts[2])
    assert CLIENT in pop.reset_deadline
    pop.run_until(pop.now + 2 * pop.timing.silence_ms * MS)
    assert CLIENT not in pop.reset_deadline


# ---- prompts: packets that make a client retransmit ----


@pytest.mark.parametrize(
    ("arrives_at", "prompter", "session", "is_allowed"),
    [(2, 2, 1, True), (None, 2, 1, False), (3, 2, 1, False), (1, 1, 1, False), (2, 2, 2, False)],
    ids=["forwarded", "idle", "forwarded by another host", "local", "another session"],
)
def test_prompt_without_a_stray_of_the_session_is_a_violation(
    arrives_at: int | None, prompter: int, session: int, is_allowed: bool
) -> None:
    pop = pop_with_session()
    if arrives_at is not None:
        pop.packet(CLIENT, pop.hosts[arrives_at])
    prompt(pop, prompter, session)
    what = "made client 1 retransmit, but had received no stray from it"
    violation = f"{pop.now / MS:.3f} ms: host {prompter} {what}"
    assert pop.violations == ([] if is_allowed else [violation])


def test_an_agent_that_prompts_an_idle_client_is_a_violation(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The injected bug makes the agent prompt the idle clients of a host that fails."""
    pop = pop_with_session()
    idle = RetransmitWanted(record(EventKind.MISS, CLIENT, session=1).pack(), are_many=True)
    monkeypatch.setattr(FailedHosts, "_report", lambda self, *_: self._emit(idle))
    pop.hosts[1].crash()
    pop.run_until(pop.now + 3 * pop.timing.death_ms * MS)
    assert "client 1 retransmit" in pop.violations[0]
