# SPDX-License-Identifier: BSD-2-Clause
"""Plots the time of a lookup by the table's size. The same rows always give the same SVG file."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import matplotlib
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
    """Draws and writes the plot."""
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
