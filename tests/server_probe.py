# SPDX-License-Identifier: BSD-2-Clause
"""Runs `Servers` without an agent."""

from collections import Counter
from contextlib import suppress
from itertools import count
from types import SimpleNamespace

from pyxdp_gossip.agent.proxy_state.listeners import Servers
from pyxdp_gossip.units import NS_PER_S


class ServerProbe:
    """A test changes `behind_nat` and `resets`, by slot, in place of the BPF programs."""

    def __init__(self, services, kind=Servers):
        self.behind_nat, self.resets = set(), Counter()
        self.slots = {service: slot for slot, service in enumerate(services)}
        maps = SimpleNamespace(outcomes=SimpleNamespace(refused_at=self.resets.__getitem__))
        plane = SimpleNamespace(settings=SimpleNamespace(services=self.slots), maps=maps)
        errors = SimpleNamespace(catch=suppress)
        context = SimpleNamespace(dataplane=plane, slots=self.slots, errors=errors)
        self.servers = kind(context, 0, self.behind_nat)
        self._clock = count(step=3600 * NS_PER_S)
        self._polled, self._found = None, []

    def find(self):
        """Polls as the agent does, and returns the server of each service."""
        if (polled := self.servers.poll(next(self._clock), is_urgent=True)) != self._polled:
            self._polled = polled
            self._found = [self.servers.server_of(n, each, True) for each, n in self.slots.items()]
        return self._found

    def missing(self):
        self.find()
        return self.servers.missing()
