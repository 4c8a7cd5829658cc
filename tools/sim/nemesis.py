# SPDX-License-Identifier: BSD-2-Clause
"""Injects faults into a simulation. Each fault is one method, and the seed selects among them."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from pyxdp_gossip.config.key_file import Key
from pyxdp_gossip.gossip.events import Drain, KeysChanged
from pyxdp_gossip.gossip.wire.header import decode_header
from tools.sim.host import Host
from tools.sim.network import MS
from tools.sim.pop import Simulation

# The time between two steps of a key rotation. It is long enough for all hosts to reload their
# keys.
ROTATION_STEP_NS = 60 * MS
REPLAY_DATAGRAMS = 40  # The number of recorded datagrams that one replay fault delivers again.


@dataclass
class Nemesis:
    """Injects the faults of one run. All faults are over at the virtual time `end`."""

    pop: Simulation
    end: int
    injected: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        self._random = self.pop.random
        self._rotated_at = 0

    def strike(self) -> None:
        """Starts one random fault, which ends either by itself or in `heal`."""
        name = self._random.choice(FAULTS)
        self.injected.append(name)
        getattr(self, name)()

    def _some_host(self, *, others_min: int = 3) -> Host | None:
        """Returns a random host with a running agent, or None if too few other agents run."""
        running = [host for host in self.pop.hosts.values() if host.runs]
        return self._random.choice(running) if len(running) > others_min else None

    def _later(self, min_ms: int, max_ms: int, action: Callable[[], None]) -> None:
        """Schedules an action after a random delay in ms, but no later than `end`."""
        time = self.pop.now + self._random.randint(min_ms, max_ms) * MS
        self.pop.at(min(time, self.end), action)

    # ---- the network ----

    def loss(self) -> None:
        network = self.pop.network
        network.loss = self._random.choice((0.01, 0.1, 0.3))
        self._later(100, 1000, lambda: setattr(network, "loss", 0.0))

    def duplication(self) -> None:
        network = self.pop.network
        network.duplication = self._random.choice((0.01, 0.2))
        self._later(100, 1000, lambda: setattr(network, "duplication", 0.0))

    def reordering(self) -> None:
        network = self.pop.network
        network.reordering = self._random.choice((0.01, 0.2, 0.5))
        self._later(100, 1000, lambda: setattr(network, "reordering", 0.0))

    def partition(self) -> None:
        hosts = list(self.pop.hosts)
        left = set(self._random.sample(hosts, self._random.randint(1, len(hosts) // 2)))
        pairs = {
            (first, two) for first in hosts for two in hosts if (first in left) != (two in left)
        }
        self._block(pairs)

    def one_way(self) -> None:
        hosts = list(self.pop.hosts)
        target = self._random.choice(hosts)
        others = self._random.sample(hosts, self._random.randint(1, len(hosts)))
        self._block({(other, target) for other in others if other != target})

    def cut_pair(self) -> None:
        """Separates two hosts until the end, which may be longer than the grace period."""
        first, second = self._some_host(), self._some_host()
        if first is not None and second is not None and "cut_pair" not in self.injected[:-1]:
            self.pop.network.cut = {first.id, second.id}

    def _block(self, pairs: set[tuple[int, int]]) -> None:
        network = self.pop.network
        network.blocked |= pairs
        self._later(50, 1500, lambda: network.unblock(pairs, self.pop.now))

    def clog(self) -> None:
        host = self._some_host()
        if host is not None and host.id not in self.pop.network.clogged:
            self.pop.network.clogged[host.id] = []
            self._later(50, 600, lambda: self.pop.unclog(host))

    def replay(self) -> None:
        recorded = self.pop.recorded
        for _ in range(min(REPLAY_DATAGRAMS, len(recorded))):
            host = self._some_host()
            if host is not None:
                data = self._random.choice(recorded)
                other = self._random.choice(tuple(self.pop.hosts))
                sender = decode_header(data).sender
                self.pop.deliver(host, data, self._random.choice((sender, other)))

    # ---- hosts ----

    def freeze(self) -> None:
        host = self._some_host()
        if host is not None:
            host.frozen = True
            self._later(50, 1500, lambda: self.thaw(host))

    def kill(self) -> None:
        host = self._some_host()
        if host is not None:
            host.kill_agent()
            self._later(10, 800, lambda: self._restart(host))

    def _restart(self, host: Host) -> None:
        if host.up and host.core is None and not host.gone:
            self.pop.start_agent(host)

    def crash(self) -> None:
        host = self._some_host(others_min=5)
        if host is not None:
            self.pop.end_sessions(host)
            host.crash()
            if self._random.random() < 0.5:
                host.gone = True
            else:
                self._later(100, 1500, lambda: self.pop.start_agent(host))

    def join(self) -> None:
        host = Host(max(self.pop.hosts) + 1, announced=False)
        self.pop.hosts[host.id] = host
        self.pop.start_agent(host)

    def drain(self) -> None:
        host = self._some_host()
        if host is not None and host.core is not None:
            host.draining = True
            host.core.handle_event(Drain(), self.pop.now)

    def leave(self) -> None:
        host = self._some_host(others_min=5)
        if host is not None:
            for client in [client for client, owner in self.pop.live.items() if owner == host.id]:
                self.pop.close(client, linger=False)
            self.pop.leave(host)
            host.up = False

    # ---- clocks and keys ----

    def skew(self) -> None:
        """Skews a host's wall clock and restarts its agent."""
        host = self._some_host()
        if host is not None:
            host.wall_skew = self._random.choice((-5000, -500, 500, 5000)) * MS
            host.kill_agent()
            self._restart(host)

    def rotate(self) -> None:
        """Rotates the key in three reloads: add the new key, put it first, remove the old key."""
        if self.pop.now < self._rotated_at:
            return  # Overlapping rotations would leave some hosts without a common key.
        self._rotated_at = self.pop.now + 3 * ROTATION_STEP_NS
        old = self.pop.keys[0]
        new = Key(old.id % 60_000 + 1, self._random.randbytes(32))
        for step, ring in enumerate(((old, new), (new, old), (new,))):
            time = min(self.pop.now + step * ROTATION_STEP_NS, self.end)
            self.pop.at(time, partial(self._set_keys, ring))

    def _set_keys(self, ring: tuple[Key, ...]) -> None:
        self.pop.keys = ring
        for host in self.pop.hosts.values():
            time = self.pop.now + self._random.randint(0, 20) * MS
            self.pop.at(time, partial(self._reload, host))

    def _reload(self, host: Host) -> None:
        """Reloads the current keys, as on SIGHUP. A frozen agent reloads when it resumes."""
        if host.runs and host.core is not None:
            host.core.handle_event(KeysChanged(self.pop.keys), self.pop.now)

    def thaw(self, host: Host) -> None:
        was_frozen = host.frozen
        self.pop.thaw(host)
        if was_frozen:
            self._reload(host)

    def heal(self) -> None:
        """Ends all faults, so that the agents run again and all paths are reachable."""
        pop = self.pop
        if pop.network.cut:
            pop.network.unblocked_at = pop.now
        pop.network.heal()
        for host in pop.hosts.values():
            pop.unclog(host)
            self.thaw(host)
            self._restart(host)


FAULTS = (
    "loss",
    "duplication",
    "reordering",
    "partition",
    "one_way",
    "clog",
    "replay",
    "freeze",
    "kill",
    "crash",
    "join",
    "drain",
    "leave",
    "skew",
    "rotate",
    "cut_pair",
)
"""The names of the methods that inject a fault. A seed selects by position in this tuple."""
