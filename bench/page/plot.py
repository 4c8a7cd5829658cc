# SPDX-License-Identifier: BSD-2-Clause
"""Draws the plots of the benchmark page. The same rows always give the same SVG file."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import matplotlib
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.ticker import FuncFormatter, NullFormatter

from bench.harness.result_file import Row

STYLE: Final[Any] = {
    "svg.hashsalt": "pyxdp-gossip",  # Without a salt, the ids in the SVG are random.
    "svg.fonttype": "none",  # Text is stored as text, not as paths.
    # DejaVu Sans ships with matplotlib, so all machines get the same layout.
    "font.family": "DejaVu Sans",
    "font.size": 9,
    "axes.spines.top": False,
    "axes.spines.right": False,
    "axes.grid": True,
    "grid.alpha": 0.3,
    "legend.frameon": False,
}
SIZE_IN: Final = 7.5, 3.8
SIDES: Final = (("ours", "value", "#1f5fa8"), ("rte_hash", "theirs", "#909090"))
LINE_STYLES: Final = {100: "-", 0: "--"}  # by the percentage of hits


def curve(rows: Sequence[Row], key: str, hit_percent: int) -> list[tuple[int, float]]:
    """Returns (sessions, the row's figure `key`) for the IPv4 lookups with this share of hits."""
    return sorted(
        (row["entries"], row[key])
        for row in rows
        if (row.get("what"), row.get("family")) == ("look up", 4)
        and row.get("hit_percent") == hit_percent
        and row.get(key) is not None
    )


def save(rows: Sequence[Row], path: Path) -> None:
    """Plots the time of a lookup by the table's size."""
    with matplotlib.rc_context(STYLE):
        figure = Figure(figsize=SIZE_IN, layout="constrained")
        axes = figure.add_subplot(xscale="log", xlabel="IPv4 sessions", ylabel="ns per key")
        for name, key, colour in SIDES:
            for percent, style in LINE_STYLES.items():
                points = zip(*curve(rows, key, percent), strict=True)
                axes.plot(
                    *points, style, marker=".", color=colour, label=f"{name}, {percent} % hits"
                )
        axes.xaxis.set_major_formatter(FuncFormatter(lambda value, _: f"{value:,.0f}"))
        axes.xaxis.set_minor_formatter(NullFormatter())
        axes.set_ylim(bottom=0)
        axes.legend()
        figure.savefig(path, format="svg", metadata={"Date": None, "Creator": None})


def draw_server(axes: Axes, name: str, rows: Sequence[Row], colour: str) -> None:
    """Draws a server's curves by the target load, since the clients' own rate may fall with it."""
    loads = [row["load_percent"] for row in rows]
    in_time, low, high = (
        [row[key if key in row else "value"] / 1000 for row in rows]
        for key in ("value", "min", "max")
    )
    lost = [row["offered_pps"] / 1000 * row["lost"] / row["sent"] for row in rows]
    axes.fill_between(loads, low, high, color=colour, alpha=0.15, linewidth=0)
    axes.plot(loads, in_time, ".-", color=colour, label=f"{name}: in time")
    axes.plot(loads, lost, ".--", color=colour, label=f"{name}: lost")


def save_overload(rows: Sequence[Row], path: Path) -> None:
    """Plots the answers in time and the losses by the load, for each pair of servers."""
    pairs: dict[str, dict[str, list[Row]]] = {}
    for row in rows:
        pairs.setdefault(row["what"], {}).setdefault(row["case"], []).append(row)
    with matplotlib.rc_context(STYLE):
        figure = Figure(figsize=SIZE_IN, layout="constrained")
        for number, (title, servers) in enumerate(pairs.items(), 1):
            axes = figure.add_subplot(1, len(pairs), number, title=title)
            for (name, some), (_, _, colour) in zip(servers.items(), SIDES, strict=True):
                draw_server(axes, name, some, colour)
            axes.set(xlabel="target load, % of the capacity", ylabel="answers, kpps")
            axes.set(xlim=(0, None), ylim=(0, None))
            axes.legend(loc="upper center", bbox_to_anchor=(0.5, -0.2))
        figure.savefig(path, format="svg", metadata={"Date": None, "Creator": None})
