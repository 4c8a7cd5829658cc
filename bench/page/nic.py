# SPDX-License-Identifier: BSD-2-Clause
"""Formats the rows of `python -m bench nic`, for the terminal and for the page."""

from __future__ import annotations

from typing import Final

from bench.harness.result_file import Row
from bench.page.cells import DISPLAY_NAMES, comparison, short

NAMES: Final = {
    **DISPLAY_NAMES,
    "ours-zero-copy": "AF_XDP loop, zero-copy",
    "ours-copy": "AF_XDP loop, copy",
    "reflector": "Python reflector",
}
COLUMNS: Final = (
    "driver", "forwarder", "kernel's mode", "kpps", "rate ratio", "CPU, ns per frame", "CPU ratio",
    "by the loop, %", "lost, %", "own TCP",
)  # fmt: skip


def display_name(forwarder: str) -> str:
    """Returns the readable name of a forwarder."""
    return NAMES.get(forwarder, forwarder)


def _ratio(row: Row, key: str) -> str:
    """Returns the paired ratio of the rounds under `key` to those of the peer, with quartiles."""
    if "peer" not in row:
        return ""
    paired = {"samples": row[key], "theirs_samples": row[f"theirs_{key}"]}
    ratio, low, high = map(short, comparison(paired)[2:])
    return f"{ratio} ({low} to {high})"


def cells(row: Row) -> tuple[str, ...]:
    """Returns the cells of a forwarder that was measured, in the order of `COLUMNS`."""
    looped = min(100, round(100 * row["looped"] / row["frames"]))
    lost = max(0, 100 * row["paced_lost"] / max(1, row["paced_sent"]))
    return (
        row["driver"], display_name(row["forwarder"]), row["mode"], short(row["value"]),
        _ratio(row, "samples"), short(row["cpu_ns"]), _ratio(row, "cpu_samples"),
        str(looped) if row["looped"] else "", short(lost),
        "arrives" if row["own_tcp_arrives"] else "",
    )  # fmt: skip
