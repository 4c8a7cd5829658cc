# SPDX-License-Identifier: BSD-2-Clause
"""Checks the formulas of bench/scaling/formulas.py against counts from the simulator.

The gossip cores run in virtual time, so the result does not depend on the machine.
"""

from __future__ import annotations

import gc
from collections import Counter
from dataclasses import asdict, dataclass, field
from random import Random
from typing import Final

from bench.scaling.formulas import Flow, PopSize, received_flow
from pyxdp_gossip._native import buckets_for
from pyxdp_gossip.config.key_file import Key
from pyxdp_gossip.config.timing import Timing
from pyxdp_gossip.event_records import EventKind
from pyxdp_gossip.sim.host import SMALL, Host
from pyxdp_gossip.sim.network import MS
from pyxdp_gossip.sim.pop import Pop

NS_PER_S: Final = 1_000_000_000
CLIENTS_PER_HOST: Final = 100
# The minimum and maximum number of open sessions on one host. They are small because every
# simulated host keeps a table of all hosts' sessions.
OPEN_MIN, OPEN_MAX = 2, 30
# The virtual time before counting starts. It skips the first heartbeats, so that the traffic has
# its steady rate during the three seconds that are counted.
WARM_UP_MS: Final = 650
# The gossip timing of the simulation. The interval between service announcements is capped at
# 1.5 s, so that these announcements also have a steady rate during the three counted seconds.
TIMING: Final = Timing(services_most_ms=1500)


@dataclass(frozen=True, slots=True)
class Case:
    """One simulation. Each host has `events_per_s` opens and closes per second in total."""

    hosts: int
    events_per_s: float
    seconds: int = 3
    seed: int = 1


@dataclass(frozen=True, slots=True)
class Counted:
    """The traffic that one host's gossip core received per second, averaged over all hosts."""

    received: Flow
    window_ms: float | None
    cores: dict[str, float]


@dataclass
class Load:
    """Opens and closes sessions on one host at random times."""

    pop: Pop
    host: Host
    events_per_s: float
    random: Random
    open: list[int] = field(default_factory=list)
    free: list[int] = field(default_factory=list)

    def begin(self) -> None:
        """Schedules the first event, after the same random delay as any later event."""
        first = self.host.id * CLIENTS_PER_HOST
        self.free = list(range(first, first + CLIENTS_PER_HOST))
        self._schedule_next()

    def _schedule_next(self) -> None:
        pause = int(self.random.expovariate(self.events_per_s) * NS_PER_S)
        self.pop.at(self.pop.now + pause, self._open_or_close)

    def _open_or_close(self) -> None:
        opens = self.random.random() < 0.5
        if len(self.open) in (OPEN_MIN, OPEN_MAX):
            opens = len(self.open) == OPEN_MIN
        if opens or len(self.open) < OPEN_MIN:
            client = self.free.pop(0)
            self.open.append(client)
            self.pop.live[client] = self.host.id
            self.pop.socket_event(self.host, EventKind.OPEN, client)
            self.pop.measure_convergence(client)
        else:
            client = self.open.pop(0)
            self.free.append(client)
            del self.pop.live[client]
            self.pop.socket_event(self.host, EventKind.CLOSE, client)
        self._schedule_next()


def simulated(case: Case) -> Counted:
    """Runs one case: introduces the hosts to each other, starts the load, and counts traffic."""
    random = Random(case.seed)
    pop = Pop(random, (Key(1, bytes(32)),), TIMING)
    # Full tables would cause repairs, whose traffic the formulas do not include.
    size = SMALL._replace(buckets=buckets_for(case.hosts * CLIENTS_PER_HOST))
    for number in range(1, case.hosts + 1):
        pop.hosts[number] = Host(number, size=size)
        pop.start_agent(pop.hosts[number])
    pop.introduce_all()
    for host in pop.hosts.values() if case.events_per_s else ():
        Load(pop, host, case.events_per_s, random).begin()
    # The simulation leaves no reference cycles to collect, and the garbage collector's search for
    # them would take half of the run time.
    gc.disable()
    try:
        pop.run_until(WARM_UP_MS * MS)
        before = _totals(pop)
        pop.run_until((WARM_UP_MS + case.seconds * 1000) * MS)
        after = _totals(pop)
    finally:
        gc.enable()
    if pop.violations:
        raise RuntimeError(f"the simulation is wrong: {pop.violations[0]}")
    share = 1 / case.seconds / case.hosts
    cores = {name: (after[name] - before[name]) * share for name in after}
    return Counted(
        received=Flow(cores["datagrams_in"], cores["bytes_in"]),
        window_ms=max(pop.convergence) / MS if pop.convergence else None,
        cores=cores,
    )


def _totals(pop: Pop) -> Counter[str]:
    total: Counter[str] = Counter()
    for host in pop.hosts.values():
        assert host.core is not None
        total.update(asdict(host.core.counters))
    return total


def computed(case: Case, counted: Counted) -> Flow:
    """Returns the flow that the formulas predict for one host, given the records actually sent.

    The actual rate differs from the requested rate for two reasons: the load is random, and a
    session that opens and closes between two heartbeats is never announced.
    """
    records_per_s = counted.cores["records_applied"] / max(1, case.hosts - 1)
    return received_flow(PopSize(case.hosts, 0, records_per_s * case.hosts / 2), TIMING)


def deviation_percent(counted: Flow, expected: Flow) -> float:
    """Returns the larger of the datagram and byte deviations, in percent of the expected value."""
    pairs = (
        (counted.datagrams_per_s, expected.datagrams_per_s),
        (counted.bytes_per_s, expected.bytes_per_s),
    )
    return max(abs(one - other) / other * 100 for one, other in pairs)
