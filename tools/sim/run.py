# SPDX-License-Identifier: BSD-2-Clause
"""Runs one simulation from a seed: client load and faults, a quiet period, and the final checks."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import Any

from pyxdp_gossip.config.key_file import Key
from pyxdp_gossip.config.timing import Timing
from tools.sim.hand_off import SimulatedHandOff
from tools.sim.host import Host
from tools.sim.nemesis import Nemesis
from tools.sim.network import MS
from tools.sim.pop import Simulation

# The time at which the client load and the faults begin. The hosts start within the first 50 ms,
# and have all joined by this time.
START_MS = 800
# The length of the period without load or faults at the end of a run. It is long enough for a
# failure detection, a restart, a NACK, a digest comparison and a snapshot request in sequence.
QUIET_MS = 2200
CLIENTS = 60
TICK_MS = 5
FAULTS_MAX = 5
# The number of seed hosts if there is no multicast. It is very rare that all five fail at once.
SEED_HOSTS = 5
# In this share of handshakes, the final ACK is delayed and may reach another host than the SYN did.
# All other handshakes complete at once.
SPLIT_HANDSHAKE_SHARE = 0.3
SLOW_SHARE = 0.1  # This share of the immediately opened sessions has a slow link or proxy.
# The agents' grace period. It is longer than any fault that leaves no detour, so a host that is cut
# off returns before its clients are reset.
GRACE_PERIOD_MS = 2000
# With each seed that is a multiple of this, `hand_off` is on, proxies stop, and the router keeps
# sending new connections to draining hosts.
HAND_OFF_EVERY = 3
HEARTBEATS_MS = (100, 200, 300)
# The batching delays from which each run picks one. With a delay below 100 ms, each session is
# announced without waiting for the agent's next periodic iteration.
BATCHING_DELAYS_MS = (100, 100, 50)


@dataclass
class Result:
    """The outcome of one simulation. `violations` is empty if all invariants held."""

    hosts: int
    seed: int
    virtual_s: float
    violations: list[str]
    faults: list[str]
    counts: dict[str, int]
    convergence_ms: list[float] = field(default_factory=list)
    core_counts: dict[str, int] = field(default_factory=dict)

    def as_dict(self) -> dict[str, Any]:
        """Returns the result as JSON values. Other tools depend on some of these keys."""
        events = self.counts.get("opens", 0) + self.counts.get("closes", 0)
        times = sorted(self.convergence_ms) or [0.0]
        return {
            "hosts": self.hosts,
            "seed": self.seed,
            "virtual_s": self.virtual_s,
            "events": events,
            "misdelivered": self.counts.get("misdelivered", 0),
            "violations": self.violations,
            "convergence_ms": {
                "p50": times[len(times) // 2],
                "p99": times[min(len(times) - 1, len(times) * 99 // 100)],
                "max": times[-1],
            },
            "bytes_per_event": self.counts.get("bytes", 0) / max(events, 1),
            "datagrams": self.counts.get("datagrams", 0),
            "faults": self.faults,
            "counts": self.counts,
            "core_counts": self.core_counts,
        }


class Clients:
    """Generates load by opening and closing sessions and sending packets to random hosts."""

    def __init__(self, pop: Simulation, end: int) -> None:
        self._pop = pop
        self._random = pop.random
        self._end = end

    def tick(self) -> None:
        """Performs one action of a random client, and schedules the next tick."""
        if self._pop.now >= self._end:
            return
        hosts = self._pop.hosts.values()
        up = [host for host in hosts if host.up and host.announced and not host.gone]
        self._act(self._random.randrange(CLIENTS), up)
        self._pop.at(self._pop.now + self._random.randint(1, 2 * TICK_MS) * MS, self.tick)

    def _act(self, client: int, up: list[Host]) -> None:
        pop, random = self._pop, self._random
        host = random.choice(up)
        if client in pop.slow:
            return
        if client not in pop.live:
            if random.random() < 0.1:
                pop.packet(client, host)  # This packet belongs to a session that has ended.
            elif client not in pop.reset_deadline and pop.now >= pop.free_at.get(client, 0):
                self._open(client, [host for host in up if pop.hand_off or not host.draining])
        elif random.random() < 0.2:
            pop.close(client, linger=random.random() < 0.5)
        else:
            for _ in range(3):
                pop.packet(client, random.choice(up))

    def _open(self, client: int, candidates: list[Host]) -> None:
        """Sends a SYN to one of the router's next hops, even if its agent is down."""
        pop, random = self._pop, self._random
        if not candidates:
            return
        host = random.choice(candidates)
        if random.random() < SPLIT_HANDSHAKE_SHARE:
            pop.begin(client, host)
            later = pop.now + random.randint(1, 30) * MS
            pop.at(later, partial(pop.acknowledge, client, random.choice(candidates)))
        else:
            pop.open(client, host)
            if client in pop.live:
                pop.measure_convergence(client)
                if random.random() < SLOW_SHARE:
                    pop.stall(client, random.choice(candidates), has_segment=random.random() < 0.5)


def simulate(
    hosts: int,
    seed: int,
    *,
    seconds: float = 5.0,
    calm: bool = False,
    unicast: bool = False,
    met: bool = False,
    watch: Callable[[Simulation], None] = lambda _pop: None,
) -> Result:
    """Runs the simulation of one seed.

    Args:
        hosts: the initial number of hosts, 1..1000.
        seed: the seed of all random choices.
        seconds: the total virtual time, at least 4.
        calm: whether to run without faults.
        unicast: whether the network lacks multicast. Each host is then configured with the first
            few hosts as its seeds.
        met: whether to skip the join, so that all hosts are members from the start.
        watch: called once per virtual millisecond. It must not change the simulation.
    """
    random = Random(f"{hosts} {seed}")
    timing = Timing(
        heartbeat_ms=random.choice(HEARTBEATS_MS),
        suspect_after=random.choice((3, 4, 5)),
        calm_interval_ms=random.choice(BATCHING_DELAYS_MS),
        silence_ms=GRACE_PERIOD_MS,
    )
    seed_hosts = frozenset(range(1, min(hosts, SEED_HOSTS) + 1)) if unicast else None
    pop = Simulation(random, (Key(1, random.randbytes(32)),), timing, seed_hosts=seed_hosts)
    end = int(seconds * 1000) * MS
    faults_end = end - QUIET_MS * MS
    for number in range(1, hosts + 1):
        host = pop.hosts[number] = Host(number)
        if met:
            pop.start_agent(host)
        else:
            pop.at(random.randint(0, 50) * MS, partial(pop.start_agent, host))
    if met:
        pop.introduce_all()
    clients = Clients(pop, faults_end)
    pop.at(START_MS * MS, clients.tick)
    nemesis = Nemesis(pop, faults_end)
    if not calm:
        for _ in range(random.randint(1, FAULTS_MAX)):
            pop.at(random.randint(START_MS, faults_end // MS - 100) * MS, nemesis.strike)
    if not calm and seed % HAND_OFF_EVERY == 0:
        pop.hand_off = SimulatedHandOff(pop, pop.hosts, pop.network, random)
        pop.hand_off.stop_proxies(START_MS * MS, faults_end)
    pop.at(faults_end, nemesis.heal)
    for time in (*range(MS, end, MS), end):
        pop.run_until(time)
        watch(pop)
    pop.settle()
    if not pop.violations:
        pop.check_tables()
        pop.check_packets()
    return Result(
        hosts=hosts,
        seed=seed,
        virtual_s=seconds,
        violations=pop.violations,
        faults=nemesis.injected,
        counts=dict(pop.counts),
        convergence_ms=[time / MS for time in pop.convergence],
        core_counts=pop.core_counts(),
    )
