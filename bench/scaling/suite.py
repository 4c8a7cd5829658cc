# SPDX-License-Identifier: BSD-2-Clause
"""Shows what grows with a POP: the time of a join, the gossip traffic and the session table.

The joins are measured with real agents. The traffic is computed by formulas, and a few POPs run in
the simulator to check those.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import date
from typing import Final

import click

from bench.gossip import join
from bench.gossip.figures import QUICK, Effort, Row, row
from bench.scaling.formulas import PopSize, received_flow, table_bytes
from bench.scaling.sim import Case, computed, deviation_percent, simulated
from pyxdp_gossip.config.timing import Timing
from pyxdp_gossip.gossip.state.member_table import MEMBERS_MAX

NAME: Final = "scaling"
HOSTS: Final = (10, 30, 100, 200)  # The largest is the largest that `make scaling` simulates.
HOSTS_MAX: Final = MEMBERS_MAX + 1  # The most peers that a host tracks, plus the host itself.
MBIT: Final = 1e6
GB: Final = 1e9
# The hosts of the two measured POPs have these multiples of `--sessions`. Their number is the same,
# because further agents would only compete for the machine's cores.
JOIN_FACTORS: Final = (1, 4)
# The simulator's work grows with the square of the hosts. So the large POPs get this light load,
# and only a POP of `BUSY_HOSTS` gets the load of `--opens`.
SIMULATED_EVENTS_PER_S: Final = 50.0
BUSY_HOSTS: Final = 4
BUSY_LIFE_S: Final = 0.3  # A session of that POP lives long enough to be announced.
# The largest accepted difference between the simulator and the formulas, in percent. The simulated
# load is random, so chance alone can cause this much.
DEVIATION_MAX: Final = 3.0
SIMULATE: Final = "20,50,100"


@dataclass(frozen=True, slots=True)
class Options:
    """The load of each host, and the POP sizes to simulate."""

    sessions: int = 100_000
    opens: int = 1000
    simulate: Sequence[int] = ()

    def of_size(self, hosts: int) -> PopSize:
        """Returns a POP of `hosts` hosts with this load each."""
        return PopSize(hosts, hosts * self.sessions, hosts * self.opens)


def cost(options: Options, hosts: int) -> Row:
    """Returns the row for the gossip that one host receives, and for the size of its table."""
    pop = options.of_size(hosts)
    received = received_flow(pop, Timing())
    datagrams = round(received.datagrams_per_s)
    return row(
        "cost", datagrams, "datagrams in a s", "", hosts=hosts, datagrams_a_s=datagrams,
        mbit=round(received.link_bits_per_s / MBIT, 1), opens=options.opens,
        sessions=pop.sessions, table_gb=table_gb(pop.sessions),
    )  # fmt: skip


def table_gb(sessions: int) -> float:
    """Returns the size of the smallest table for this many IPv4 sessions."""
    return round(table_bytes(sessions) / GB, 2)


def joins(effort: Effort, seed: int) -> Iterator[Row]:
    """Yields a row for each multiple of `effort.joined` sessions that a real agent has loaded."""
    if os.geteuid():
        sys.stderr.write("scaling: the joins are left out, because network namespaces need root\n")
        return
    for factor in JOIN_FACTORS:
        sessions = factor * effort.joined
        sys.stderr.write(f"scaling: a join with {sessions:,} sessions ...\n")
        measured, *_memory = join.join(replace(effort, joined=sessions), seed)
        yield {**measured, "target": "<= 10", "table_gb": table_gb(sessions)}


def busy_case(opens: int, seed: int) -> Case:
    """Returns a small POP whose hosts each open and close `opens` sessions per second."""
    return Case(BUSY_HOSTS, 2 * opens, seed=seed, open_min=2 + round(opens * BUSY_LIFE_S))


def simulated_row(case: Case) -> Row:
    """Simulates a case, and returns a row that compares its counts with the formulas."""
    sys.stderr.write(f"scaling: {case.hosts} hosts in the simulator ...\n")
    counted = simulated(case)
    expected = computed(case, counted)
    return row(
        "simulated", round(counted.received.datagrams_per_s, 1), "datagrams in a s",
        f"deviation <= {DEVIATION_MAX:g} %", hosts=case.hosts, opens=round(case.events_per_s / 2),
        computed=round(expected.datagrams_per_s, 1),
        deviation_percent=round(deviation_percent(counted.received, expected), 2),
        window_most_ms=counted.window_ms,
    )  # fmt: skip


def run(seed: int, options: Options, effort: Effort) -> list[Row]:
    """Measures the joins, runs the simulations, and returns all rows."""
    cases = [Case(hosts, SIMULATED_EVENTS_PER_S, seed=seed) for hosts in options.simulate]
    if cases:
        cases.insert(0, busy_case(options.opens, seed))
    return [
        row("measured", None, "", "", note=f"Measured on {date.today().isoformat()}."),
        *joins(effort, seed),
        *(cost(options, hosts) for hosts in HOSTS),
        *map(simulated_row, cases),
    ]


OPTIONS: Final[tuple[click.Parameter, ...]] = (
    click.Option(["--sessions"], default=100_000, show_default=True, type=click.IntRange(1),
                 help="Sessions per host. The second join has four times as many."),
    click.Option(["--opens"], default=1000, show_default=True, type=click.IntRange(0),
                 help="New sessions per host and second."),
    click.Option(["--simulate"], default=SIMULATE, show_default=True,
                 help="POP sizes to simulate."),
    click.Option(["--quick"], is_flag=True, help="Measure the smallest size, and simulate none."),
)  # fmt: skip


def run_command(seed: int, sessions: int, opens: int, simulate: str, quick: bool) -> list[Row]:
    """Runs the benchmark with the command-line options, and returns its rows."""
    words = [] if quick else simulate.split(",")
    if not all(word.isdecimal() and 2 <= int(word) <= HOSTS_MAX for word in words):
        raise click.BadParameter(f"{simulate!r} is no list of 2..{HOSTS_MAX}, like 20,50")
    effort = QUICK if quick else Effort(joined=Effort().hosts * sessions)
    return run(seed, Options(sessions, opens, tuple(map(int, words))), effort)
