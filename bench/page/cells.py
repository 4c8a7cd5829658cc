# SPDX-License-Identifier: BSD-2-Clause
"""Formats a result row as the cells of a table, for the page and for the terminal."""

from __future__ import annotations

from collections.abc import Iterable
from operator import truediv
from statistics import geometric_mean
from typing import Any, Final

from bench.harness.machine import STEADY_SAMPLES_MIN
from bench.harness.result_file import Row, is_number

# Values from this one up are rounded to integers. Smaller values have one or two decimals.
WHOLE_FROM: Final = 100
TENTH: Final = 0.1  # Values below this are shown with two significant digits.
NS_PER_MS: Final = 1e6

COLUMNS: Final = ("what", "ours", "unit", "compared with", "theirs", "ratio", "quartiles")
"""The columns of every table, on a page or in a terminal. Other keys appear only in the file."""
DISPLAY_NAMES: Final = {
    "ours-xdp": "XDP program",
    "ours-xdp-crowded": "XDP program, beside 100,000 open connections",
    "ours-xdp-pair": "XDP program, in a POP of two",
    "ours-xsk": "AF_XDP loop",
    "ours-xsk-loop": "AF_XDP loop, without the XDP program's overflow",
    "ours-xsk-alone": "AF_XDP loop behind a bare redirect",
    "ours-python": "Python forwarder",
    "ours-run": "Forwarder.run",
    "dpdk-peer": "DPDK with rte_hash",
    "xdp-macswap": "MAC addresses swapped in XDP",
    "xdpsock-like": "plain AF_XDP loop",
    "ours-xdp-mixed": "XDP program, mixed traffic",
    "ours-xsk-mixed": "AF_XDP loop, mixed traffic",
    "testpmd-mixed": "testpmd",
    "kernel-vxlan": "kernel's VXLAN device",
    "kernel-vxlan-rps": "kernel's VXLAN device with RPS",
    "wire_bytes": "size on the wire",
    "end_to_end": "from one host's events to another's table",
    "idle": "an agent at rest",
    "nothing": "no XDP program",
    "XDP_PASS": "empty XDP program",
    "busy_poll on": "busy polling",
}
"""Maps the names in a result file to the names that are shown to the reader."""
MEASURES: Final = {
    "entries": "{:,} sessions",
    "sessions": "{:,} sessions",
    "hit_percent": "{} % hits",
    "frame_bytes": "{} bytes",
    "hosts": "{} hosts",
    "percent": "{} % lost",
    "load_percent": "{} % load",
    "queues": "queues: {}",
}
"""The terminal's format for each numeric key that distinguishes rows."""
PARTS: Final = ("what", "forwarder", "variant", "case", "order", "family", *MEASURES)
"""The keys from whose values a row's name is built for terminal output."""
FORMATS: Final = {"gue": "GUE", "geneve": "Geneve", "vxlan": "VXLAN", "ipip": "IP-in-IP"}


def display_name(name: str) -> str:
    """Returns the readable form of a name from a result file."""
    plain, _, end = name.partition("-ipv6")
    family = ", IPv6" + end if plain != name else ""
    rest, _, tunnel = plain.rpartition("-")
    if plain not in DISPLAY_NAMES and rest in DISPLAY_NAMES and tunnel in FORMATS:
        return f"{DISPLAY_NAMES[rest]}, {FORMATS[tunnel]}{family}"
    return DISPLAY_NAMES.get(plain, plain) + family


def name_of(row: Row, keys: Iterable[str]) -> str:
    """Returns a row's name, built from its values for `keys`, which distinguish the rows."""
    words = []
    for key in keys:
        value = row.get(key)
        if value is not None:
            measure = "IPv{}" if key == "family" else MEASURES.get(key)
            words.append(measure.format(value) if measure else display_name(str(value)))
    return ", ".join(words)


def short(value: Any) -> str:
    """Formats a number with the precision that suits its size. Text is returned unchanged."""
    if not is_number(value):
        return "" if value is None else str(value)
    if abs(value) >= WHOLE_FROM or isinstance(value, int):
        return f"{value:,.0f}"
    if abs(value) >= WHOLE_FROM / 10:
        return f"{value:.1f}"
    return f"{value:.2f}" if abs(value) >= TENTH else f"{value:.2g}"


def comparison(row: Row) -> tuple[Any, ...]:
    """Returns our figure, theirs, their ratio, and the spread of the rounds' ratios as text.

    The two medians may come from rounds at different speeds of the machine, so that their quotient
    misleads. Both figures are therefore geometric means of the same rounds: the half whose ratios
    are in the middle. The spread is the quartiles, or the range if there are too few rounds.
    """
    rounds = list(zip(row.get("samples", ()), row.get("theirs_samples", ()), strict=False))
    if not rounds or min(map(min, rounds)) <= 0:
        ours = row.get("ours", row.get("value"))  # A benchmark uses either key.
        return ours, row.get("theirs"), row.get("ratio"), ""
    rounds.sort(key=lambda pair: truediv(*pair))
    middle = rounds[len(rounds) // 4 : len(rounds) - len(rounds) // 4]
    ours, theirs = map(geometric_mean, zip(*middle, strict=True))
    label, shown = ("", middle) if len(rounds) >= STEADY_SAMPLES_MIN else ("range ", rounds)
    spread = f"{label}{short(truediv(*shown[0]))} to {short(truediv(*shown[-1]))}"
    return ours, theirs, ours / theirs, spread if len(rounds) > 1 else ""


def cells(name: str, row: Row) -> tuple[str, ...]:
    """Returns the cells of one table row, in the order of `COLUMNS`."""
    peer = display_name(str(row["peer"])) if row.get("peer") else ""
    figures, unit = comparison(row), str(row.get("unit", ""))
    if unit.startswith("ns ") and (figures[0] or 0) >= NS_PER_MS:
        unit = unit.replace("ns", "ms", 1)
        figures = (*(ns and ns / NS_PER_MS for ns in figures[:2]), *figures[2:])
    elif budget := row.get("budget_ns"):
        unit += f" ({100 * figures[0] / budget:.0f} % of {budget:.0f} ns)"
    if "late" in row:
        unit += f" ({row['late']:,} late and {row['lost']:,} lost of {row['sent']:,})"
    ours, theirs, ratio, spread = map(short, figures)
    return name, ours, unit, peer, theirs, ratio, spread
