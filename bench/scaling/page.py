# SPDX-License-Identifier: BSD-2-Clause
"""Writes docs/measurements/scaling.md, from the results in bench/results/scaling.json."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from bench.harness.result_file import Result, Row

NAME: Final = "scaling"
PAGE: Final = "scaling.md"
PROMISED_HOSTS: Final = 200
Columns = Mapping[str, str]

INTRODUCTION: Final = """\
# How far it scales

Every host learns about every session in the POP. While connections open and end, a host sends its
changes ten times a second, up to 166 in a datagram. So the gossip that a host reads grows with the
number of hosts and with their connections. Reading one datagram costs as much CPU as {records}
session records.

{summary}

The figures are computed: unit costs that were measured, times what the formulas of
`bench/scaling/formulas.py` count. `make scaling` measures, computes and writes this page.
The formulas count open sessions only, because closed ones linger only in spare slots of the table.
{simulated}
"""
LARGE_TESTS: Final = """\
## Tests at real size

These run in network namespaces of one machine.

| what | size | command |
|---|---|---|
| next hops change; a host dies, drains or restarts; all clients connect again | 100,000 open \
TCP connections on four busy hosts | `make situations ONLY="real size"` |
| a dead host's clients are reset | 20,000 open connections on four hosts | \
`pytest tests/box/gossip/test_many_clients.py` |
| packets of sessions that no host knows | 1,000,000, as fast as the machine sends | \
`pytest tests/box/forwarding/test_storm_of_misses.py` |
| short UDP exchanges, such as DNS | 10,000 a second | \
`pytest tests/box/http3/test_datagrams.py` |
| look-ups in a full table | 100,000,000 sessions | `python -m bench lookup` |
| gossip of a large POP, in the simulator | 200 hosts | `make scaling` |"""
SUMMARY: Final = """\
* It is made for POPs of up to {hosts} hosts that open {opens:,} connections a second each. There
  the others' gossip takes {percent:.2g} % of a core on every host.
* A host that joins gets all sessions of about {joined:,.0f} hosts in time, if each has
  {sessions:,}. In a larger POP, sessions that arrive too late are found by flooding.
* The agent reads the gossip on one core. In a POP of {largest:,} hosts, that is enough for
  {most_opens:,.0f} opens a second on all hosts together. Beyond that, datagrams are lost.
  That size is the data path's [limit](../limits.md#sizes)."""
SIMULATED: Final = """\
In simulated POPs of {sizes} hosts that run the real gossip code, the datagrams and bytes
differed from the formulas by at most {percent:g} %. A new session reached every host within
{window:g} ms."""
BUSY_TEXT: Final = """\
## A busy POP, measured

Real agents with the default `[table]` run for five minutes. Half of the connections use IPv6, and
the server closes first. One core opens real sockets as fast as it can. For a larger POP, the events
are written into the agents' rings. The open sessions first rise by up to 8 % a second, at 40 % of
the rate, so that the tables grow. The baseline is 15 s at the same rate with almost empty tables.
Time and memory are those of one agent; the counts are those of all, from their start. This is one
run of `{command}` on two cores ({processor})."""
BUSY: Final[Columns] = {
    "load": "what", "hosts": "hosts", "opens a second": "opens_a_s", "open": "open_sessions",
    "us for each": "ours", "baseline": "theirs", "ratio": "ratio", "events lost": "events_lost",
    "entries refused": "records_refused", "stalls": "stalls", "MiB": "resident_mib",
    "MiB at rest": "base_mib", "MiB of open sessions": "needed_mib",
}  # fmt: skip
COST: Final[Columns] = {
    "hosts": "hosts", "datagrams in a second": "datagrams_a_s", "Mbit/s in": "mbit",
    "% of a core": "value",
}  # fmt: skip
JOIN: Final[Columns] = {
    "hosts": "hosts", "sessions": "sessions", "table, GB": "table_gb", "join, s": "value",
}  # fmt: skip
COSTS: Final[Columns] = {
    "what": "case", "median": "value", "unit": "unit", "min": "min", "max": "max",
}  # fmt: skip

SECTIONS: Final[tuple[tuple[str, str, str, Columns], ...]] = (
    ("cost", "What the others cost a host",
     "Each host opens and closes {opens:,} connections per second. CPU is the share of one core "
     "that the agent needs to read the other hosts' gossip. The cost of an idle agent, and of each "
     "peer that it probes, is measured with real agents (`bench gossip`, in "
     "[benchmarks.md](benchmarks.md)). "
     "Without multicast a host sends as many datagrams as it gets.", COST),
    ("join", "One more host",
     "At {sessions:,} sessions of each host. The join ends when all of them are known; where it "
     "would take more than 10 s it ends *partial*, and floods find what is missing.", JOIN),
    ("unit cost", "Unit costs", "The tables above are computed from these measurements.", COSTS),
)  # fmt: skip
COST_NAMES: Final = {
    "receive": "read a datagram from the socket, in a full burst",
    "beat": "handle a datagram with only a heartbeat",
    "log": "handle a datagram with session records, not counting the records",
    "record": "decrypt a session record and insert it",
    "other": "handle another datagram, such as a list of services",
    "turn": "run an idle iteration of the event loop",
    "member_bytes": "memory for each other host",
}


def estimate(value: float) -> float:
    """Rounds a computed figure to two significant digits, which is as exact as its inputs are."""
    return float(f"{value:.2g}")


def format_value(value: Any) -> str:
    """Formats a value for a table of the page."""
    if value is None:
        return ""
    if isinstance(value, bool) or not isinstance(value, int | float):
        return str(value)
    if isinstance(value, float):
        value = estimate(value)
    return f"{value:g}" if abs(value) < 1000 else f"{round(value):,}"


def table(rows: Sequence[Row], columns: Columns) -> Iterator[str]:
    """Yields the lines of a Markdown table with these columns. Identical lines appear once."""
    yield "| " + " | ".join(name.strip() for name in columns) + " |"
    yield "|" + "|".join("--:" for _ in columns) + "|"
    lines = (
        "| " + " | ".join(format_value(row.get(key)) for key in columns.values()) + " |"
        for row in rows
    )
    yield from dict.fromkeys(lines)


def summary(rows: Mapping[str, Sequence[Row]], opens: int, sessions: int) -> str:
    """Returns the summary of the limits that opens the page."""
    usual = next(row for row in rows["cost"] if row["hosts"] == PROMISED_HOSTS)
    _, joined, total = rows["limit"]
    return SUMMARY.format(
        hosts=PROMISED_HOSTS,
        opens=opens,
        sessions=sessions,
        percent=usual["value"],
        joined=estimate(joined["value"]),
        most_opens=estimate(total["value"]),
        largest=rows["cost"][-1]["hosts"],
    )


def simulated(rows: Sequence[Row]) -> str:
    """Returns the sentence that compares simulator and formulas, or "" if nothing was simulated."""
    if not rows:
        return ""
    return SIMULATED.format(
        sizes=", ".join(str(row["hosts"]) for row in rows),
        percent=max(row["deviation_percent"] for row in rows),
        window=max(row["window_most_ms"] for row in rows),
    )


def page(result: Result, machine: Iterable[str], busy: Result | None = None) -> str:
    """Returns the whole page.

    Args:
        machine: The Markdown lines that describe the result's machine.
        busy: The result of the benchmark `busy`.
    """
    rows: dict[str, list[Row]] = defaultdict(list)
    for row in result.rows:
        rows[row["what"]].append(row)
    first = rows["cost"][0], rows["join"][0]
    load = {"opens": first[0]["opens"], "sessions": first[1]["sessions"] // first[1]["hosts"]}
    costs = {row["case"]: row["value"] for row in rows["unit cost"]}
    rows["unit cost"] = [{**row, "case": COST_NAMES[row["case"]]} for row in rows["unit cost"]]
    introduction = INTRODUCTION.format(
        records=round(costs["log"] / costs["record"]),
        summary=summary(rows, **load),
        simulated=simulated(rows["simulated"]),
    )
    lines = [introduction.rstrip("\n"), "", f"The command: `{result.command}`.", ""]
    lines += [row["note"] for row in rows["measured"]]
    if busy:
        text = BUSY_TEXT.format(command=busy.command, processor=busy.machine["cpu"])
        lines += ["", text, "", *table(busy.rows, BUSY)]
    lines += ["", LARGE_TESTS]
    for what, title, text, columns in SECTIONS:
        lines += ["", f"## {title}", "", text.format(**load), "", *table(rows[what], columns)]
    lines += ["", "## Machine", "", *machine]
    return "\n".join(lines).rstrip("\n") + "\n"
