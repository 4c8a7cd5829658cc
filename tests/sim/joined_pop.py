# SPDX-License-Identifier: BSD-2-Clause
"""Creates a simulated POP whose hosts have all joined."""

from __future__ import annotations

from random import Random

from pyxdp_gossip.config.key_file import Key
from tools.sim.host import Host
from tools.sim.network import MS
from tools.sim.pop import Simulation

PROPAGATION_NS = 305 * MS
"""The time after which a socket event has reached all hosts, even if their agents were idle."""


def pop_of(count: int) -> Simulation:
    """Returns a simulated POP of `count` hosts that have all joined."""
    pop = Simulation(Random(1), (Key(1, bytes(32)),))
    for number in range(1, count + 1):
        pop.hosts[number] = Host(number)
        pop.start_agent(pop.hosts[number])
    pop.run_until(1500 * MS)
    assert pop.violations == []
    return pop
