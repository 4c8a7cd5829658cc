# SPDX-License-Identifier: BSD-2-Clause
"""Models the hand-off of new connections. The offers travel through the real gossip cores.

The model keeps no record of a hand-off, as if each were overwritten at once. So the connection's
next packets are flooded, which is the harder case.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from random import Random

from pyxdp_gossip._native import HEARTBEAT_LIMIT_NS
from pyxdp_gossip.gossip.events import MemberChanged, MemberState, OffersChanged, OffersUpdated
from tools.sim.agents import VirtualAgents
from tools.sim.host import MS, Host
from tools.sim.network import SimulatedNetwork

HOUSEKEEPING_NS = 300 * MS
TRIES_MAX = 3  # The same as in csrc/bpf/lib/hand_off.h.
STOPS_MAX = 4


class SimulatedHandOff:
    """Stops proxies, lets the agents offer their service, and places the new connections."""

    def __init__(
        self,
        agents: VirtualAgents,
        hosts: Mapping[int, Host],
        network: SimulatedNetwork,
        random: Random,
    ) -> None:
        self._agents = agents
        self._hosts = hosts
        self._network = network
        self._random = random
        agents.at(agents.now + HOUSEKEEPING_NS, self._housekeeping)

    def stop_proxies(self, begin: int, end: int) -> None:
        """Schedules stops of random proxies between two times. Some proxies stay stopped."""
        for _ in range(self._random.randint(1, STOPS_MAX)):
            host = self._random.choice(tuple(self._hosts.values()))
            stop = self._random.randint(begin, end)
            self._agents.at(stop, partial(setattr, host, "has_listener", False))
            if (start := stop + self._random.randint(50, 2000) * MS) < end:
                self._agents.at(start, partial(setattr, host, "has_listener", True))

    def _housekeeping(self) -> None:
        now = self._agents.now
        for host in self._hosts.values():
            if host.runs and host.core is not None:
                is_offered = host.core.joined and host.wants_connections
                if is_offered != host.is_offered:
                    host.is_offered = is_offered
                    slots = frozenset(host.services if is_offered else ())
                    host.core.handle_event(OffersUpdated(slots), now)
                    self._agents.wake(host, now)
        self._agents.at(now + HOUSEKEEPING_NS, self._housekeeping)

    def on_event(self, host: Host, event: object) -> None:
        """Applies an event of a host's core to that host's takers."""
        if isinstance(event, OffersChanged):
            (host.offering.add if event.slots else host.offering.discard)(event.host)
        elif isinstance(event, MemberChanged):
            (host.alive.add if event.state is MemberState.ALIVE else host.alive.discard)(event.host)

    def place(self, host: Host) -> Host | None:
        """Returns the host that accepts a SYN for `host`, or None if it is lost or refused."""
        if host.wants_connections:
            return host
        counts = self._agents.counts
        takers = sorted(host.takers) if self._has_agent(host) else []
        for number in self._random.sample(takers, min(len(takers), TRIES_MAX)):
            taker = self._hosts[number]
            if not self._arrives(host, taker):
                return None
            if taker.wants_connections and self._has_agent(taker):
                counts["handed_off"] += 1
                return taker
            counts["hand_offs_returned"] += 1
            if not self._arrives(taker, host):
                return None
        counts["refused"] += not host.has_listener
        return host if host.has_listener else None

    def _has_agent(self, host: Host) -> bool:
        return self._agents.now - host.heartbeat_at < HEARTBEAT_LIMIT_NS

    def _arrives(self, source: Host, target: Host) -> bool:
        is_reachable = target.up and self._network.is_reachable(source.id, target.id)
        return is_reachable and target.accepts(source.id)

    def differences(self) -> list[str]:
        """Describes each host whose takers are not exactly the other hosts that serve clients."""
        running = [host for host in self._hosts.values() if host.runs]
        serving = {host.id for host in running if host.wants_connections}
        return [
            f"host {host.id} hands off to {sorted(host.takers)}, but the hosts that accept "
            f"connections are {sorted(serving)}"
            for host in running
            if host.takers != serving - {host.id}
        ]
