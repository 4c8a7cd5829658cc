# SPDX-License-Identifier: BSD-2-Clause
"""Measures the load of this host's data path, by turning its counters into rates."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from pyxdp_gossip.agent.dataplane.runtime.arrivals import pop_arrivals
from pyxdp_gossip.agent.dataplane.runtime.reports import ProgramReports
from pyxdp_gossip.units import NS_PER_S

FORWARDED: Final = (
    "stray_forwarded", "syn_forwarded", "quic_forwarded", "fragment_forwarded", "icmp_forwarded",
    "handed_off",
)  # fmt: skip
FLOODED: Final = ("miss_flooded", "miss_relayed", "misdirected_flooded", "icmp_flooded")
OBSERVED: Final = ("observed_stray", "observed_miss", "observed_icmp")
RATE_LIMITED: Final = ("miss_over_budget_new", "miss_over_budget_seen", "fragment_over_budget")
OPENING: Final = ("passed_syn", "passed_no_taker", "passed_udp_new", "delivered_syn")


class ArrivalCounter:
    """Counts the packets that the router has sent here, apart from those of local sessions.

    Attributes:
        counts: "new" counts the packets that may open a session here, and "forwarded" those for
            other hosts. They stand still while only health checks arrive.
    """

    def __init__(self, reports: ProgramReports, memory: memoryview) -> None:
        self._reports, self._memory = reports, memory
        self.counts = {"new": 0, "forwarded": 0}

    def poll(self) -> dict[int, int]:
        """Updates the counts, and returns the number of certain new clients by slot."""
        clients, has_opening, has_other = pop_arrivals(self._memory)
        if has_opening:
            self.counts["new"] = self._reports.total(OPENING)
        if has_opening or has_other:
            self.counts["forwarded"] = self._reports.total((*FORWARDED, *FLOODED))
        return clients


@dataclass(frozen=True, slots=True)
class Load:
    """Packet rates, and the increase of each counter since the previous sample."""

    strays_per_s: int
    floods_per_s: int
    increases: Mapping[str, int]

    @property
    def rate_limited(self) -> int:
        """The number of packets that exceeded a rate limit."""
        return sum(self.increases.get(name, 0) for name in RATE_LIMITED)


class LoadSampler:
    """Compares the counters with their values in the previous sample."""

    def __init__(self, counters: Mapping[str, int], now: int) -> None:
        self._before = counters
        self._last_increases: Mapping[str, int] = {}
        self._sampled_at = now

    def has_risen(self, name: str, count: int) -> bool:
        """Returns whether the counter `name` rose in the current or the previous sample interval.

        `count` is the counter's current value.
        """
        return count > self._before.get(name, 0) or self._last_increases.get(name, 0) > 0

    def sample(self, counters: Mapping[str, int], now: int) -> Load:
        """Returns the load since the previous sample; `now` is in ns, and must increase."""
        increases = {name: count - self._before.get(name, 0) for name, count in counters.items()}
        seconds = max(now - self._sampled_at, 1) / NS_PER_S
        self._before, self._last_increases, self._sampled_at = counters, increases, now
        floods = sum(increases.get(name, 0) for name in FLOODED)
        strays = floods + sum(increases.get(name, 0) for name in (*FORWARDED, *OBSERVED))
        return Load(round(strays / seconds), round(floods / seconds), increases)
