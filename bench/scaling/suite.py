# SPDX-License-Identifier: BSD-2-Clause
"""Estimates each host's gossip cost in a POP of any size.

The estimate combines formulas with measured unit costs. A few POP sizes also run in the simulator,
to check the formulas.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import date
from math import isfinite
from typing import Final

import click

from bench.gossip.figures import Row, row
from bench.harness import machine
from bench.scaling.costs import FULL_EFFORT, QUICK, Effort, costs_of, measure
from bench.scaling.formulas import (
    Costs,
    PopSize,
    cpu_share,
    join_s,
    largest,
    received_flow,
    table_bytes,
)
from bench.scaling.sim import Case, computed, deviation_percent, simulated
from pyxdp_gossip.config.timing import Timing
from pyxdp_gossip.gossip.state.member_table import MEMBERS_MAX

NAME: Final = "scaling"
# A host has header templates for 766 others (XG_TEMPLATES in csrc/packet/map_layout.h).
HOSTS: Final = (10, 30, 100, 200, 500, 767)
HOSTS_MAX: Final = MEMBERS_MAX + 1  # The most peers that a host tracks, plus the host itself.
OPENS_MAX: Final = 10_000_000_000
MBIT: Final = 1e6
GB: Final = 1e9
SIMULATED_EVENTS_PER_S: Final = 50.0
# The largest accepted difference between the simulator and the formulas, in percent. The simulated
# load is random, so chance alone can cause this much.
DEVIATION_MAX: Final = 3.0
UNITS: Final = {"member_bytes": "bytes"}
SIMULATE: Final = "20,50,100"


@dataclass(frozen=True, slots=True)
class Options:
    """The load of each host, the POP sizes to simulate, and the measurement effort."""

    sessions: int = 100_000
    opens: int = 1000
    simulate: Sequence[int] = ()
    effort: Effort = FULL_EFFORT

    def of_size(self, hosts: int) -> PopSize:
        """Returns a POP of `hosts` hosts with this load each."""
        return PopSize(hosts, hosts * self.sessions, hosts * self.opens)


def cost(options: Options, hosts: int, costs: Costs) -> Row:
    """Returns the row for the CPU and bandwidth that one host spends on its peers' gossip."""
    timing, pop = Timing(), options.of_size(hosts)
    received = received_flow(pop, timing)
    return row(
        "cost", 100 * cpu_share(pop, timing, costs), "% of a core", "", hosts=hosts,
        datagrams_a_s=round(received.datagrams_per_s),
        mbit=round(received.link_bits_per_s / MBIT, 1),
        opens=options.opens,
    )  # fmt: skip


def join(options: Options, hosts: int, costs: Costs) -> Row:
    """Returns the row for the time that a new host needs to join while the gossip continues."""
    pop = options.of_size(hosts)
    seconds = join_s(pop, Timing(), costs)
    return row(
        "join", round(seconds, 2) if isfinite(seconds) else None, "s", "<= 10", hosts=hosts,
        sessions=pop.sessions, table_gb=round(table_bytes(pop.sessions) / GB, 2),
    )  # fmt: skip


def limits(options: Options, costs: Costs) -> Iterator[Row]:
    """Yields rows for the largest POPs whose gossip one core can process."""

    def keeps_up(pop: PopSize) -> bool:
        return cpu_share(pop, Timing(), costs) <= 1

    def joins_in_time(pop: PopSize) -> bool:
        return join_s(pop, Timing(), costs) <= Timing().join_timeout_ms / 1000

    hosts = largest(lambda count: keeps_up(options.of_size(count)), 2, HOSTS_MAX)
    yield row("limit", hosts, "hosts", "", case="with as many opens each")
    joined = largest(lambda count: joins_in_time(options.of_size(count)), 2, HOSTS_MAX)
    yield row("limit", joined, "hosts", "", case="whose sessions a join gets in time")
    opens = largest(lambda count: keeps_up(PopSize(HOSTS[-1], 0, count)), 0, OPENS_MAX)
    yield row("limit", opens, "opens a s", "", case=f"{HOSTS[-1]} hosts together")


def simulated_row(case: Case) -> Row:
    """Simulates a case, and returns a row that compares its counts with the formulas."""
    counted = simulated(case)
    expected = computed(case, counted)
    return row(
        "simulated", round(counted.received.datagrams_per_s, 1), "datagrams in a s",
        f"deviation <= {DEVIATION_MAX:g} %", hosts=case.hosts,
        computed=round(expected.datagrams_per_s, 1),
        deviation_percent=round(deviation_percent(counted.received, expected), 2),
        window_most_ms=counted.window_ms,
    )  # fmt: skip


def unit_cost(name: str, values: list[float]) -> Row:
    """Returns the row for the measured samples of one field of `Costs`."""
    return {
        "what": "unit cost", "case": name, "unit": UNITS.get(name, "us"), "target": "",
        **machine.summary(values),
    }  # fmt: skip


def computed_rows(options: Options, costs: Costs) -> list[Row]:
    """Returns all rows that are computed from the formulas."""
    made = [part(options, hosts, costs) for part in (cost, join) for hosts in HOSTS]
    return [*made, *limits(options, costs)]


def run(seed: int, options: Options) -> list[Row]:
    """Measures the unit costs, runs the simulations, and returns all rows."""
    samples = measure(options.effort)
    rows = [
        row("measured", None, "", "", note=f"Measured on {date.today().isoformat()}."),
        *(unit_cost(name, values) for name, values in samples.items()),
        *computed_rows(options, costs_of(samples)),
    ]
    for hosts in options.simulate:
        sys.stderr.write(f"scaling: {hosts} hosts in the simulator ...\n")
        rows.append(simulated_row(Case(hosts, SIMULATED_EVENTS_PER_S, seed=seed)))
    return rows


OPTIONS: Final[tuple[click.Parameter, ...]] = (
    click.Option(["--sessions"], default=100_000, show_default=True, type=click.IntRange(1),
                 help="Sessions per host."),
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
    effort = QUICK if quick else FULL_EFFORT
    return run(seed, Options(sessions, opens, tuple(map(int, words)), effort))
