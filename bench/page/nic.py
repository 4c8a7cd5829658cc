# SPDX-License-Identifier: BSD-2-Clause
"""Formats the rows of `python -m bench nic`, for the terminal and for the page."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final

from bench.harness.result_file import Result, Row
from bench.page.cells import DISPLAY_NAMES, comparison, short

BENCHMARK: Final = "nic"
LINK: Final = "the link"  # The `bound_by` of a forwarder that reaches the line rate.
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
METHOD: Final = """\
**These NICs and CPUs are emulated,** so the ratios show a direction, and no figure predicts a real
NIC. Both ratios are to the baseline ({peer}) in the same round, with the quartiles or the range
of {rounds} rounds. A higher rate ratio is better, and a lower CPU ratio. The baseline and the
reflector only swap MAC addresses, while the other forwarders look up one of {entries:,} sessions
and encapsulate. The other columns are not paired by round, so their quotients may differ from the
ratios.

A virtio NIC sends frames of 60 bytes at full speed, which overloads each forwarder. The forwarder
and its port's NAPI thread share one CPU, and the CPU time is that of both, divided by the frames
that return. It includes the work on frames that are dropped, and the baseline's polling. The XDP
program sends what the loop does not take. The losses are those of a
second load, at 70 % of the rate just measured, and include the sender's own. Each turn also
compares returned packets byte for byte, and uploads to a TCP server on the host, which the baseline
cuts off.

Measured by `{command}` with version {release}, on Linux {guest_kernel} under QEMU on {cpu}.
The command `python -m bench nic PORT PORT` runs
[the same on your own NIC](../nic/README.md)."""


def display_name(forwarder: str) -> str:
    """Returns the readable name of a forwarder."""
    return NAMES.get(forwarder, forwarder)


def _ratio(row: Row, key: str) -> str:
    """Returns the paired ratio of the rounds under `key` to those of the peer, and its spread."""
    if "peer" not in row:
        return ""
    paired = {"samples": row[key], "theirs_samples": row[f"theirs_{key}"]}
    ratio, spread = map(short, comparison(paired)[2:])
    return f"{ratio} ({spread})" if spread else ratio


def cells(row: Row) -> tuple[str, ...]:
    """Returns the cells of a forwarder that was measured, in the order of `COLUMNS`."""
    looped = min(100, round(100 * row["looped"] / row["frames"]))
    lost = max(0, 100 * row["paced_lost"] / max(1, row["paced_sent"]))
    rate = short(row["value"]) + (" (link)" if row["bound_by"] == LINK else "")
    return (
        row["driver"], display_name(row["forwarder"]), row["mode"], rate,
        _ratio(row, "samples"), short(row["cpu_ns"]), _ratio(row, "cpu_samples"),
        str(looped) if row["looped"] else "", short(lost),
        "arrives" if row["own_tcp_arrives"] else "",
    )  # fmt: skip


def section_lines(result: Result | None, table: Callable[..., Sequence[str]]) -> Iterator[str]:
    """Yields the section on the emulated NICs, if they were measured.

    Args:
        table: Turns the columns and rows into lines of Markdown.
    """
    rows = [row for row in result.rows if row.get("emulated")] if result else []
    if result is None or not rows:
        return
    yield "\n## Zero-copy, on emulated NICs\n"
    yield from table(COLUMNS, [cells(row) for row in rows])
    facts = {**rows[0], "peer": display_name(rows[0]["peer"]), "cpu": result.machine["cpu"]}
    release = result.machine.get("release", "unknown")
    yield "\n" + METHOD.format(command=result.command, release=release, **facts)
