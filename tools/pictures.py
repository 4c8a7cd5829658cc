# SPDX-License-Identifier: BSD-2-Clause
"""Renders the manual's pictures from real runs of the demo's POP (`make pictures`)."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterator, Sequence
from html import escape
from typing import Final

from pyxdp_gossip.api.client import send_request
from pyxdp_gossip.popbox import Box
from pyxdp_gossip.popbox.agents import init_settings
from pyxdp_gossip.popbox.commands import in_namespace
from pyxdp_gossip.popbox.comparison import DemoOptions
from pyxdp_gossip.popbox.crowd import Crowd
from pyxdp_gossip.popbox.processes import python_command
from tools import survival_chart
from tools.paths import ROOT
from tools.terminal import Terminal

FOLDER: Final = ROOT / "docs" / "pictures"
COLUMNS, ROWS = 100, 19
# The next hops after the change: the demo's hosts in another order, and without host 4.
NEXT_HOPS: Final = (3, 1, 2)
LINE_PX, BASELINE_PX, CHARACTER_PX, MARGIN_PX = 18, 13, 7.83, 14
"""The metrics of a 13 px monospaced font. Each piece of text is stretched to its nominal width."""


def svg(command: str, lines: Sequence[str]) -> str:
    """Returns an SVG of a terminal that shows the command and its output."""
    shown = [f"$ {command}", *lines]
    width = round(max(map(len, shown)) * CHARACTER_PX) + 2 * MARGIN_PX
    height = len(shown) * LINE_PX + 2 * MARGIN_PX
    return "\n".join([
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}">',
        "<style>text { font: 13px monospace; fill: #d8dee9 }</style>",
        '<rect width="100%" height="100%" rx="6" fill="#1f242d"/>',
        *(row for number, line in enumerate(shown) for row in cells(line, number)),
        "</svg>\n",
    ])  # fmt: skip


def cells(line: str, number: int) -> Iterator[str]:
    """Yields a positioned element for each piece of a line, because SVG collapses spaces."""
    y = MARGIN_PX + BASELINE_PX + number * LINE_PX
    for piece in re.finditer(r"\S+( \S+)*", line):
        x, length = MARGIN_PX + piece.start() * CHARACTER_PX, len(piece[0]) * CHARACTER_PX
        yield f'<text x="{x:.0f}" y="{y}" textLength="{length:.0f}">{escape(piece[0])}</text>'


def strip_trailing_blanks(lines: Sequence[str]) -> list[str]:
    """Removes the empty lines at the end."""
    last = max(number for number, line in enumerate(lines) if line)
    return list(lines[: last + 1])


def busy_hosts(box: Box) -> list[int]:
    """Returns the hosts that report receiving strays."""
    status = send_request(box.host_folder(1) / "control.sock", "status")
    return [host["host"] for host in [status, *status["members"]] if host["strays_per_s"]]


def capture_screens(box: Box) -> dict[str, list[str]]:
    """Captures the output of `status` and `top` on host 1 while strays arrive."""
    where = ["--config", str(box.agent(1).config)]
    enter = in_namespace(box.host_namespace(1))
    agent = box.agent(1).process
    assert agent is not None
    agent.wait_until(lambda: len(busy_hosts(box)) >= len(NEXT_HOPS), "strays on each next hop")
    with Terminal([*enter, *python_command("pyxdp_gossip", "top", *where)], rows=ROWS) as terminal:
        top = terminal.wait_for(lambda lines: re.match(r"[1-9]", lines[1]), "packets")
    status = [*enter, *python_command("pyxdp_gossip", "status", *where)]
    with Terminal(status, columns=COLUMNS) as terminal:
        terminal.wait_end()
        return {"status": strip_trailing_blanks(terminal.lines), "top": strip_trailing_blanks(top)}


def draw_screens(options: DemoOptions) -> dict[str, str]:
    """Returns the pictures of `status` and `top` after a change of next hops, by name."""
    with Box(options.hosts, 1, options.proxy, seed=options.seed) as box:
        box.start_agents()
        with Crowd(box, options.connections, options.seed) as crowd:
            crowd.wait_ready()
            box.set_next_hops(NEXT_HOPS)
            found = capture_screens(box)
            crowd.finish()
    return {name: svg(f"pyxdp-gossip {name}", lines) for name, lines in found.items()}


def draw_survival(options: DemoOptions) -> str:
    """Returns the chart of connections alive, from a POP without agents and one with them."""
    with Box(options.hosts, 1, options.proxy, seed=options.seed) as box:
        without = survival_chart.record(box, options)
    with Box(options.hosts, 1, options.proxy, seed=options.seed) as box:
        box.start_agents(settings=init_settings())
        with_agents = survival_chart.record(box, options)
    return survival_chart.svg(without, with_agents, options)


def main() -> None:
    """Writes all pictures."""
    if os.geteuid() != 0:
        sys.exit("the POP needs root: run `make pictures`")
    options = DemoOptions()
    FOLDER.mkdir(exist_ok=True)
    for name, picture in {"survival": draw_survival(options), **draw_screens(options)}.items():
        (FOLDER / f"{name}.svg").write_text(picture)
        print(FOLDER / f"{name}.svg")


if __name__ == "__main__":
    main()
