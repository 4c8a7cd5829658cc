# SPDX-License-Identifier: BSD-2-Clause
"""Writes docs/measurements/scaling.md, from scaling.json and busy.json in bench/results/."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from bench.harness.result_file import Result, Row

NAME: Final = "scaling"
PAGE: Final = "scaling.md"
Columns = Mapping[str, str]

INTRODUCTION: Final = """\
# How far it scales

Every host learns about every session in the POP. So three costs of a host grow with the POP: the
time that it needs to join, the gossip that it reads, and its session table.

The design aims at POPs of up to 200 hosts that each open 1,000 connections a second. The data
path's [limit](../limits.md#sizes) is 767 hosts. No POP of separate machines was measured. The
times on this page come from a few real agents on one machine. Larger POPs ran only in the
simulator, which counts datagrams but no CPU time. `make scaling` measures and writes this page."""
JOIN_TEXT: Final = """\
## A host joins

A new host loads all sessions of the POP from the other hosts. If that takes more than 10 s, its
join is reported as *partial*, and floods find the sessions that are still missing.

Here a real agent joins other real agents, while one of those accepts 500 connections a second. The
time runs from the new agent's first greeting until it has all sessions. It excludes the start of
the process and the loading of the BPF programs. Each row is one run."""
JOIN_NOTE: Final = """\
All agents share the machine's processors with the programs that measure them. Each sender scans
its whole table for its own sessions, and that work delays the new agent here, but not on separate
hosts. The new agent works on one core, so its CPU time shows about how short the join could be
there. [benchmarks.md](benchmarks.md#gossip) has the same join with a million sessions."""
NO_JOINS: Final = """\
The last run measured no join. [benchmarks.md](benchmarks.md#gossip) has one with a million
sessions."""
COST_TEXT: Final = """\
## What the others cost a host

While connections open and end, a host sends its changes ten times a second, up to 166 in a
datagram. In this table, each host opens and closes {opens:,} connections a second, and has
{sessions:,} open sessions over IPv4. The figures are what one host receives and stores. Without
multicast, a host also sends as many datagrams as it receives."""
COST_NOTE: Final = """\
These figures are computed by `bench/scaling/formulas.py`. The table's size is the smallest that
holds the open sessions; closed ones linger only in its spare slots. A table that grows by itself
can be [twice as large](resources.md#memory).

The agent reads the gossip on one core, and datagrams are lost if that core cannot keep up.
[benchmarks.md](benchmarks.md#gossip) has the measured CPU time for a received session, and that of
an idle agent among 100 hosts."""
SIMULATED_TEXT: Final = """\
The simulator checks the formulas by running the real gossip code. The deviation is the larger of
those in datagrams and in bytes. The last column is the longest time until a new session had reached
every host, among a sample of the sessions. A record waits up to 100 ms for its batch, and as long
again for the receiver's next iteration."""
BUSY_TEXT: Final = """\
## A busy POP, measured

Real agents with the default `[table]` run for five minutes. Half of the connections use IPv6, and
the server closes first. One core opens real sockets as fast as it can. For a larger POP, the events
are written into the agents' rings. The open sessions first rise by up to 8 % a second, at 40 % of
the rate, so that the tables grow. The baseline is 15 s at the same rate with almost empty tables.
Time and memory are those of one agent, whose time includes the work for its own connections. The
counts are those of all agents, from their start. This is one run of `{command}`
with version {release}, on two cores ({processor}).

The memory is the agent's resident set, with the session tables. It excludes the BPF maps that only
the kernel holds, so size a memory limit with [resources.md](resources.md#memory) too."""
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
| gossip of a large POP, in the simulator | up to 200 hosts; the table above has the published \
sizes | `make scaling` |"""
MACHINE_TEXT: Final = """\
## Machine

The joins and the simulation are from version {release}. {date}
The command was `{command}`."""
JOIN: Final[Columns] = {
    "hosts, with the new one": "hosts", "sessions": "sessions", "join, s": "value",
    "CPU time of the new agent, s": "cpu_s", "bytes received for each session": "bytes_a_session",
    "partial": "partial",
}  # fmt: skip
COST: Final[Columns] = {
    "hosts": "hosts", "datagrams in a second": "datagrams_a_s", "Mbit/s in": "mbit",
    "sessions": "sessions", "table, GB": "table_gb",
}  # fmt: skip
SIMULATED: Final[Columns] = {
    "hosts": "hosts", "opens a second on each": "opens", "datagrams in a second": "value",
    "computed": "computed", "deviation, %": "deviation_percent", "delay, ms": "window_most_ms",
}  # fmt: skip
BUSY: Final[Columns] = {
    "load": "what", "hosts": "hosts", "opens a second": "opens_a_s", "open": "open_sessions",
    "% of a core": "core_percent", "us for each": "ours", "baseline": "theirs", "ratio": "ratio",
    "events lost": "events_lost", "entries refused": "records_refused", "stalls": "stalls",
    "MiB": "resident_mib", "MiB at rest": "base_mib", "MiB of open sessions": "needed_mib",
}  # fmt: skip


def format_value(value: Any) -> str:
    """Formats a value for a table of the page. A float gets two significant digits."""
    if value is None:
        return ""
    if isinstance(value, bool):
        return "yes" if value else "no"
    if not isinstance(value, int | float):
        return str(value)
    if isinstance(value, float):
        value = float(f"{value:.2g}")
    return f"{value:g}" if abs(value) < 1000 else f"{round(value):,}"


def table(rows: Sequence[Row], columns: Columns) -> str:
    """Returns a Markdown table with these columns."""
    lines = [
        "| " + " | ".join(columns) + " |",
        "|" + "|".join("--:" for _ in columns) + "|",
        *(
            "| " + " | ".join(format_value(row.get(key)) for key in columns.values()) + " |"
            for row in rows
        ),
    ]
    return "\n".join(lines)


def release_of(result: Result) -> str:
    """Returns the version that a result was measured with. Older files do not name it."""
    return str(result.machine.get("release", "0.3.0 or earlier"))


def busy_paragraphs(busy: Result) -> Iterator[str]:
    """Yields the section on the benchmark `busy`."""
    yield BUSY_TEXT.format(
        command=busy.command, release=release_of(busy), processor=busy.machine["cpu"]
    )
    rows = [{**row, "core_percent": row["ours"] * row["opens_a_s"] / 1e4} for row in busy.rows]
    yield table(rows, BUSY)


def page(result: Result, machine: Iterable[str], busy: Result | None = None) -> str:
    """Returns the whole page.

    Args:
        machine: The Markdown lines that describe the result's machine.
        busy: The result of the benchmark `busy`.
    """
    rows: dict[str, list[Row]] = defaultdict(list)
    for row in result.rows:
        rows[row["what"]].append(row)
    first, date = rows["cost"][0], rows["measured"][0]["note"]
    counts = [
        {**row, "value": round(row["value"]), "computed": round(row["computed"])}
        for row in rows["simulated"]
    ]
    paragraphs = [
        INTRODUCTION,
        JOIN_TEXT,
        *((table(rows["join"], JOIN), JOIN_NOTE) if rows["join"] else (NO_JOINS,)),
        COST_TEXT.format(opens=first["opens"], sessions=first["sessions"] // first["hosts"]),
        table(rows["cost"], COST),
        COST_NOTE,
        *((SIMULATED_TEXT, table(counts, SIMULATED)) if counts else ()),
        *(busy_paragraphs(busy) if busy else ()),
        LARGE_TESTS,
        MACHINE_TEXT.format(command=result.command, release=release_of(result), date=date),
        "\n".join(machine),
    ]
    return "\n\n".join(paragraphs) + "\n"
