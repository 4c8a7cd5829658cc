# SPDX-License-Identifier: BSD-2-Clause
"""Records and draws how many connections stay alive while each host is taken out and put back."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from pyxdp_gossip.popbox import Box
from pyxdp_gossip.popbox.changes import Change
from pyxdp_gossip.popbox.crowd import Crowd
from pyxdp_gossip.popbox.phase import CHANGE_INTERVAL_S, DemoOptions

SAMPLE_S: Final = 0.05
WIDTH_PX, HEIGHT_PX = 800, 270
LEFT_PX, RIGHT_PX, TOP_PX, BOTTOM_PX = 52, 610, 70, 232
"""The edges of the plot. The curves' labels are to its right."""
COUNT_TICKS: Final = 4
BACKGROUND, GRID, TEXT, WITHOUT, WITH = "#1f242d", "#4c566a", "#d8dee9", "#f5a35c", "#6cc4ff"


@dataclass(frozen=True, slots=True)
class Run:
    """One run of the changes.

    Attributes:
        alive: Pairs of seconds since the start and connections alive, ending with the final count.
        changes: The label of each change. Change n, from 1, is made after n * CHANGE_INTERVAL_S.
    """

    alive: list[tuple[float, int]]
    changes: list[str]


def maintenance(hosts: Sequence[int]) -> Iterator[Change]:
    """Yields the changes that take one host after the other out of the route, and put it back."""
    for host in hosts:
        yield Change(f"{host} out", tuple(other for other in hosts if other != host), "plain")
        yield Change(f"{host} back", tuple(hosts), "plain")


def record(box: Box, options: DemoOptions) -> Run:
    """Opens the demo's connections, and makes the changes on the same schedule in every run."""
    changes = list(maintenance(box.host_ids))
    end_s = (len(changes) + 1) * CHANGE_INTERVAL_S
    with Crowd(box, options.connections, options.seed) as crowd:
        crowd.wait_ready()
        begin = time.monotonic()
        alive = [(0.0, options.connections - crowd.broken_so_far())]

        def sample_until(deadline_s: float) -> None:
            while (now_s := time.monotonic() - begin) < deadline_s:
                count = options.connections - crowd.broken_so_far()
                if count != alive[-1][1]:
                    alive.append((now_s, count))
                time.sleep(SAMPLE_S)

        for number, change in enumerate(changes, 1):
            sample_until(number * CHANGE_INTERVAL_S)
            box.set_next_hops(change.hosts, change.kind)
        sample_until(end_s)
        # One more request on each connection reveals those that stalled without a reset.
        alive.append((end_s, options.connections - crowd.finish().broken))
    return Run(alive, [change.what for change in changes])


@dataclass(frozen=True, slots=True)
class Scale:
    """Converts seconds and connections to pixels."""

    end_s: float
    connections: int

    def x(self, time_s: float) -> int:
        return round(LEFT_PX + (RIGHT_PX - LEFT_PX) * time_s / self.end_s)

    def y(self, count: int) -> int:
        return round(BOTTOM_PX - (BOTTOM_PX - TOP_PX) * count / self.connections)


def label(x: int, y: int, text: str, anchor: str = "middle", colour: str = TEXT) -> str:
    """Returns a text element that is vertically centred on `y`."""
    return f'<text x="{x}" y="{y + 4}" text-anchor="{anchor}" fill="{colour}">{text}</text>'


def axes(scale: Scale, changes: list[str]) -> Iterator[str]:
    """Yields the labels of both axes, and a named vertical line for each change."""
    yield f'<path d="M{LEFT_PX} {TOP_PX}V{BOTTOM_PX}H{RIGHT_PX}" fill="none" stroke="{GRID}"/>'
    for tick in range(COUNT_TICKS + 1):
        count = scale.connections * tick // COUNT_TICKS
        yield label(LEFT_PX - 10, scale.y(count), str(count), "end")
    for second in range(int(scale.end_s) + 1):
        yield label(scale.x(second), BOTTOM_PX + 18, f"{second} s")
    for number, what in enumerate(changes, 1):
        x = scale.x(number * CHANGE_INTERVAL_S)
        yield f'<path d="M{x} {TOP_PX - 10}V{BOTTOM_PX}" stroke="{GRID}" stroke-dasharray="3 3"/>'
        yield label(x, TOP_PX - 20, what)


def curve(scale: Scale, run: Run, name: str, colour: str) -> Iterator[str]:
    """Yields a run's step curve, and a label with its final count."""
    (_, first), (_, last) = run.alive[0], run.alive[-1]
    steps = "".join(f"H{scale.x(time_s)}V{scale.y(count)}" for time_s, count in run.alive[1:])
    path = f"M{LEFT_PX} {scale.y(first)}{steps}"
    yield f'<path d="{path}" fill="none" stroke="{colour}" stroke-width="3"/>'
    yield label(RIGHT_PX + 12, scale.y(last), f"{name}: {last}", "start", colour)


def svg(without: Run, with_agents: Run, options: DemoOptions) -> str:
    """Returns the chart of both runs."""
    scale = Scale(without.alive[-1][0], options.connections)
    title = (
        f"Connections alive while each of {options.hosts} hosts is taken out of the route in turn"
    )
    return "\n".join([
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH_PX} {HEIGHT_PX}" '
        f'width="{WIDTH_PX}" font-family="sans-serif" font-size="13">',
        f'<rect width="{WIDTH_PX}" height="{HEIGHT_PX}" rx="6" fill="{BACKGROUND}"/>',
        f'<g font-weight="bold">{label(LEFT_PX, 22, title, "start")}</g>',
        *axes(scale, without.changes),
        *curve(scale, without, "without", WITHOUT),
        *curve(scale, with_agents, "with pyxdp-gossip", WITH),
        "</svg>\n",
    ])  # fmt: skip
