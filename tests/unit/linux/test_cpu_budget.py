# SPDX-License-Identifier: BSD-2-Clause
"""Tests the rests of `CpuBudget`, and of the control socket's variants, in virtual time."""

from __future__ import annotations

import pytest

from pyxdp_gossip.agent.control.readers import REST_MAX_NS, Throttle
from pyxdp_gossip.agent.control.turns import Queue
from pyxdp_gossip.linux import cpu_budget
from pyxdp_gossip.linux.cpu_budget import RUNS_KEPT, SINGLE_REST_MAX_NS, CpuBudget
from pyxdp_gossip.units import NS_PER_MS, NS_PER_S


class Clock:
    """Replaces the module `time`."""

    now = cpu = 0

    def monotonic_ns(self) -> int:
        return self.now

    def thread_time_ns(self) -> int:
        return self.cpu

    def sleep(self, seconds: float) -> None:
        self.now += round(seconds * NS_PER_S)

    def compute(self, cost_ns: int) -> None:
        self.now += cost_ns
        self.cpu += cost_ns


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    monkeypatch.setattr(cpu_budget, "time", made := Clock())
    return made


def is_free_from(budget: CpuBudget, now: int) -> bool:
    return budget.allows(now) and not budget.allows(now - 1)


@pytest.mark.parametrize("parts", [1, 4, 11, 51, 100])
def test_work_gets_its_share_of_the_time(clock: Clock, parts: int) -> None:
    budget = CpuBudget(1 / parts)
    assert budget.allows(0)
    with budget.spend(500):
        clock.compute(7)
    assert is_free_from(budget, 500 + 7 * parts)


@pytest.mark.parametrize(("counts_waits", "rest_ns"), [(False, 30), (True, 3030)])
def test_rest_begins_at_the_end_of_a_run(clock: Clock, counts_waits: bool, rest_ns: int) -> None:
    budget = CpuBudget(1 / 4, counts_waits=counts_waits)
    with budget.spend(clock.now):
        clock.compute(10)
        clock.now += 1000
    assert is_free_from(budget, clock.now + rest_ns)


def test_only_a_lasting_cost_causes_a_long_rest(clock: Clock) -> None:
    """A virtual machine that is paused during a run is charged for the pause."""
    budget = CpuBudget(1 / 100)
    for run in range(1, RUNS_KEPT + 1):
        with budget.spend(clock.now):
            clock.compute(3 * NS_PER_S)
        rest_ns = 297 * NS_PER_S if run == RUNS_KEPT else SINGLE_REST_MAX_NS
        assert is_free_from(budget, clock.now + rest_ns)


def test_failed_run_is_followed_by_a_rest(clock: Clock) -> None:
    budget = CpuBudget(1 / 4)
    with pytest.raises(KeyError), budget.turn():  # noqa: PT012
        clock.compute(10)
        raise KeyError
    with budget.turn():
        assert clock.now == 40


@pytest.mark.parametrize(("cost_ms", "next_at_ms"), [(1, 1), (100, 400)])
def test_queue_rests_only_after_a_long_request(clock: Clock, cost_ms: int, next_at_ms: int) -> None:
    queue = Queue(1 / 4)
    with queue.turn():
        clock.compute(cost_ms * NS_PER_MS)
    with queue.turn():
        assert clock.now == next_at_ms * NS_PER_MS


def test_throttle_limits_the_rest_after_a_frozen_agent(clock: Clock) -> None:
    throttle = Throttle(1 / 4, counts_waits=True)
    with throttle.turn():
        clock.sleep(60)
    assert is_free_from(throttle, clock.now + REST_MAX_NS)
