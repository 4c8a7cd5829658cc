# SPDX-License-Identifier: BSD-2-Clause
"""Simulates twenty hosts with many seeds: no invariant may break, and every fault must occur."""

from __future__ import annotations

import os
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator

import pytest

from tools.paths import ROOT
from tools.sim.__main__ import replay_command, simulate_many
from tools.sim.nemesis import FAULTS
from tools.sim.run import Result, simulate

SEEDS = 100  # This takes two minutes on two cores. `make sim` runs a thousand seeds.
FEW_SEEDS = range(1, 4)
HOSTS = 20
SECONDS = 6.0
# The counters that stay at zero without faults, and that the faults must raise. Abandoned batches,
# datagrams of an earlier incarnation and competing claims are too rare for this number of seeds.
# They are covered by test_gossip_repair.py, test_gossip_core.py and test_record_codec.py in
# tests/unit.
FAULT_COUNTERS = (
    "replayed",
    "held_incarnation",
    "unproven",
    "unknown_key",
    "stalls",
    "batches_missed",
    "batches_late",
    "batches_repeated",
    "batches_asked",
    "repairs_unicast",
    "repairs_multicast",
    "digests_differ",
    "buckets_received",
    "records_stale",
    "records_lost",
    "claims_repeated",
    "clock_refused",
    "shards_retried",
    "sessions_unowned",
    "not_mine_sent",
    "probes_wanted",
    "accusations_received",
    "refutations",
)


def simulated(seeds: range) -> Iterator[Result]:
    """Yields each seed's result. A violation fails the test, with the command that replays it."""
    bad: list[str] = []
    jobs = os.cpu_count() or 1
    for result in simulate_many(HOSTS, seeds, seconds=SECONDS, calm=False, jobs=jobs):
        if result.violations:
            bad += [replay_command(result, False), *result.violations[:3]]
        yield result
    assert not bad, "\n".join(bad)


def test_a_few_seeds_of_twenty_hosts_break_no_invariant() -> None:
    counts: Counter[str] = Counter()
    for result in simulated(FEW_SEEDS):
        assert result.faults
        counts.update(result.counts)
    assert counts["packets_table"] > 0
    assert counts["handed_off"] > 0
    assert counts["misdelivered"] == 0


def test_seed_1240_of_twelve_hosts_resets_no_live_client() -> None:
    """An agent without a grace period after its start fails this seed, during a partition.

    The seed's faults depend on all earlier random choices, and so on the agents' behaviour.
    tests/unit/gossip/reset/test_socket_queries.py has the same case with fixed events.
    """
    result = simulate(12, 1240, seconds=SECONDS)
    assert not result.violations, replay_command(result, False)


@pytest.mark.full
@pytest.mark.timeout(1500)
def test_many_seeds_break_no_invariant_and_exercise_every_fault() -> None:
    faults: Counter[str] = Counter()
    counts: Counter[str] = Counter()
    core_counts: Counter[str] = Counter()
    for result in simulated(range(SEEDS)):
        faults.update(result.faults)
        counts.update(result.counts)
        core_counts.update(result.core_counts)
    assert set(faults) == set(FAULTS)
    # Each fault occurred often, and together with other faults.
    assert min(faults.values()) > SEEDS // 20
    assert counts["misdelivered"] == 0
    assert [name for name in FAULT_COUNTERS if not core_counts[name]] == []
    for what in ("packets_local", "packets_table", "packets_flood", "claim", "misdirected"):
        assert counts[what] > SEEDS // 20, what


def test_command_runs_its_seeds_in_several_processes() -> None:
    words = ["-m", "tools.sim", "--hosts", "2", "--calm", "--seeds", "2", "--jobs", "2"]
    subprocess.run([sys.executable, *words], cwd=ROOT, check=True)
