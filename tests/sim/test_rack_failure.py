# SPDX-License-Identifier: BSD-2-Clause
"""Counts an agent's datagrams and work when many hosts fail at once."""

from __future__ import annotations

import cProfile
from functools import cache
from typing import NamedTuple

import pytest

from pyxdp_gossip.gossip.state.member_table import MemberTable
from tests.sim.large_pop import converge, formed_pop
from tools.sim.network import MS

SMALL, LARGE = 16, 48
GROWTH_MAX = 1.3 * LARGE / SMALL  # The margin allows for a host not being its own peer.


class Work(NamedTuple):
    """The work of one survivor."""

    datagrams_read: float
    members_walked: float
    calls_afterwards: int


@cache
def work_of_losing_half(count: int) -> Work:
    pop, survivors, walked = formed_pop(count), count // 2, []
    walk = MemberTable.__iter__

    def counted(table):
        walked.extend(walk(table))
        return walk(table)

    for number in range(survivors + 1, count + 1):
        pop.hosts[number].crash()
    before = pop.counts["deliveries"]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(MemberTable, "__iter__", counted)
        converge(pop, limit_s=2)
    read = pop.counts["deliveries"] - before
    pop.run_until(pop.now + pop.timing.silence_ms * MS)
    with cProfile.Profile() as profile:
        pop.hosts[1].core.handle_timer(pop.now)
    calls = sum(entry.callcount for entry in profile.getstats())
    return Work(read / survivors, len(walked) / survivors, calls)


@pytest.mark.parametrize("kind", Work._fields)
def test_rack_failure_work_grows_no_faster_than_the_pop(kind: str) -> None:
    small, large = (getattr(work_of_losing_half(count), kind) for count in (SMALL, LARGE))
    assert 0 < large <= GROWTH_MAX * small


def test_host_that_misses_the_votes_gets_confirmations() -> None:
    pop = formed_pop(24)
    for number in range(6, 25):
        pop.hosts[number].crash()
    pop.hosts[1].frozen = True
    pop.run_until(pop.now + 2000 * MS)
    pop.hosts[1].inbox.clear()
    pop.thaw(pop.hosts[1])
    converge(pop, limit_s=5)
