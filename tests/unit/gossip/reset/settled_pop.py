# SPDX-License-Identifier: BSD-2-Clause
"""Creates a scripted POP whose grace period has passed, and reports misses to its hosts."""

from __future__ import annotations

from pyxdp_gossip.config.timing import Timing
from pyxdp_gossip.event_records import EventKind
from pyxdp_gossip.gossip.events import Misses
from tests.unit.gossip.scripted_pop import ScriptedHost, ScriptedPop, event


def settled(*ids: int, timing: Timing | None = None) -> tuple[ScriptedPop, list[ScriptedHost]]:
    """Returns hosts that have been members for a whole grace period."""
    pop = ScriptedPop(timing)
    hosts = pop.start_all(*ids)
    for host in hosts:
        host.kernel = {}
    pop.run(pop.timing.silence_ms)
    return pop, hosts


def miss(pop: ScriptedPop, host: ScriptedHost, client: int) -> None:
    record = event(EventKind.MISS, client)
    host.core.handle_event(Misses(record.pack()), pop.now)
