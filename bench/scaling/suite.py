# SPDX-License-Identifier: BSD-2-Clause
"""Shows what grows with a POP: the time of a join, and an agent's CPU time, traffic and memory.

A real agent is measured among stand-ins. As controls, one joins real agents, formulas compute the
traffic, and a few POPs run in the simulator. Only the last two work without root.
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
from bench.scaling import phases
from bench.scaling.formulas import PopSize, received_flow, table_bytes
from bench.scaling.large_pop import large_pop
from bench.scaling.sim import Case, computed, deviation_percent, simulated
from bench.scaling.stand_ins import LAST_MAX
from pyxdp_gossip.config.timing import Timing
from pyxdp_gossip.gossip.state.member_table import MEMBERS_MAX
from pyxdp_gossip.popbox.failures import BoxError

NAME: Final = "scaling"
MEASURED_HOSTS: Final = (10, 50, 100, 200)
THROTTLED_SHARE: Final = 1 / 3
HOSTS: Final = (10, 30, 100, 200)  # The traffic of these POPs is computed.
HOSTS_MAX: Final = MEMBERS_MAX + 1  # The most peers that a host tracks, plus the host itself.
MBIT: Final = 1e6
GB: Final = 1e9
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
    """The load of each host, the POP sizes of each part, and the duration of a phase."""

    sessions: int = 100_000
    opens: int = 1000
    simulate: Sequence[int] = ()
    hosts: Sequence[int] = MEASURED_HOSTS
    throttled: Sequence[int] = MEASURED_HOSTS[-1:]
    phase_s: float = 10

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


def among_stand_ins(options: Options) -> Iterator[Row]:
    """Yields the rows of a real agent in each POP of stand-ins."""
    for hosts in options.hosts:
        sys.stderr.write(f"scaling: an agent among {hosts} hosts ...\n")
        with large_pop(hosts, options.sessions) as pop:
            yield (joined := phases.join(pop))
            if joined["value"] is not None:
                yield phases.load(pop, options.opens, options.phase_s)
                yield phases.loss(pop, options.phase_s)
    for hosts in options.throttled:
        sys.stderr.write(f"scaling: a throttled agent among {hosts} hosts ...\n")
        with large_pop(hosts, options.sessions) as pop:
            yield phases.join(pop, THROTTLED_SHARE)


def join_of_real_agents(effort: Effort, seed: int) -> Row:
    """Returns the row of a join without stand-ins."""
    sys.stderr.write(f"scaling: a join of real agents with {effort.joined:,} sessions ...\n")
    measured, *_memory = join.join(effort, seed)
    return {**measured, "target": "<= 10", "table_gb": table_gb(effort.joined)}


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
    """Measures the agents, runs the simulations, and returns their rows."""
    cases = [Case(hosts, SIMULATED_EVENTS_PER_S, seed=seed) for hosts in options.simulate]
    if cases:
        cases.insert(0, busy_case(options.opens, seed))
    if os.geteuid():
        sys.stderr.write("scaling: the joins are left out, because network namespaces need root\n")
        measured = []
    else:
        measured = [*among_stand_ins(options), join_of_real_agents(effort, seed)]
    return [*measured, *(cost(options, hosts) for hosts in HOSTS), *map(simulated_row, cases)]


OPTIONS: Final[tuple[click.Parameter, ...]] = (
    click.Option(["--sessions"], default=100_000, show_default=True, type=click.IntRange(1),
                 help="Sessions per host."),
    click.Option(["--opens"], default=1000, show_default=True, type=click.IntRange(0),
                 help="New sessions per host and second."),
    click.Option(["--simulate"], default=SIMULATE, show_default=True,
                 help="POP sizes to simulate."),
    click.Option(["--hosts"], help="Measure only these POP sizes with stand-ins, such as 10,50."),
    click.Option(["--throttled"], help="Measure only joins on a third of a core, at these sizes."),
    click.Option(["--quick"], is_flag=True, help="Measure the smallest size, and simulate none."),
)  # fmt: skip


def sizes_in(text: str | None, least: int, most: int) -> tuple[int, ...]:
    """Parses an option's list of POP sizes."""
    words = [] if text is None else text.split(",")
    if not all(word.isdecimal() and least <= int(word) <= most for word in words):
        raise click.BadParameter(f"{text!r} is no list of {least}..{most}, like 20,50")
    return tuple(map(int, words))


def run_command(
    seed: int,
    sessions: int,
    opens: int,
    simulate: str,
    quick: bool,
    hosts: str | None = None,
    throttled: str | None = None,
) -> list[Row]:
    """Runs the benchmark with the command-line options, and returns its rows."""
    whole, third = (sizes_in(text, phases.LOST_ONE_IN, LAST_MAX) for text in (hosts, throttled))
    if quick:
        options = Options(sessions, opens, hosts=MEASURED_HOSTS[:1], throttled=(), phase_s=1)
    else:
        options = Options(sessions, opens, sizes_in(simulate, 2, HOSTS_MAX))
    effort = QUICK if quick else Effort(joined=Effort().hosts * sessions)
    dated = row("measured", None, "", "", note=f"Measured on {date.today().isoformat()}.")
    try:
        if whole or third:
            return [dated, *among_stand_ins(replace(options, hosts=whole, throttled=third))]
        return [dated, *run(seed, options, effort)]
    except BoxError as error:
        raise click.ClickException(str(error)) from None
