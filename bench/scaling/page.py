# SPDX-License-Identifier: BSD-2-Clause
"""Writes bench/results/scaling.md, from scaling.json and busy.json in bench/results/."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from bench.harness.result_file import Result, Row
from bench.scaling import clients, large_pop, phases

NAME: Final = "scaling"
PAGE: Final = "scaling.md"
Columns = Mapping[str, str]

INTRODUCTION: Final = """\
# How far it scales

Every host learns about every session in the POP. So three costs of a host grow with the POP: the
time that it needs to join, the gossip that it reads, and its session table.

The design aims at POPs of up to 200 hosts that each open 1,000 connections a second. The data
path's [limit](../../docs/guide/limits.md#sizes) is 767 hosts. No POP of separate machines was
measured. Here one
real agent runs on a core of its own, with the file that `init` writes and the default tables. One
of its peers is a real host too. The others are *stand-ins*: the real gossip code with made-up
sessions, all in one process. They [leave some costs out](#what-the-stand-ins-leave-out).

```sh
make scaling                                            # measures, and writes this page
sudo .venv/bin/python -m bench scaling --hosts 50       # one size; --json FILE has all figures
sudo .venv/bin/python -m bench scaling --throttled 50   # one join on a third of a core
```"""
COLUMNS_TEXT: Final = f"""\
Each row is one run. The router sends all clients to the measured host, from the start of its join.
{large_pop.MOVED_CONNECTIONS} of them have a connection to the other real host, and \
{clients.NEW_CLIENTS} open one for each request.

| column | meaning |
|---|---|
| found down | how often a stand-in found the agent silent or dead |
| live peers down | how often the agent found a running peer silent or dead |
| clients failed | clients that were reset, or had no response for 15 s |
| stand-ins, % | their share of the other core; near 100, they may limit the result |
| their stalls | how often a stand-in did not run for 0.5 s, which distorts the counts above |"""
JOIN_TEXT: Final = f"""\
## A host joins

A new host loads all sessions of the POP from the other hosts. If that takes more than 10 s, its
join is reported as *partial*, and floods find the sessions that are still missing.

The time runs until the agent has all sessions, and every stand-in has the agent's own \
{large_pop.OWN_CONNECTIONS:,}. It
includes the growth of the tables, but not the start of the process or the loading of the BPF
programs.

The kernel keeps its CPU while it allocates a larger table. For 200 hosts that took 0.14 s, but up
to 2 s where the hypervisor first had to supply the memory. An agent that is confined to one CPU, as
here, is silent for that long, and its peers may find it down. Its XDP program keeps forwarding."""
THROTTLED_TEXT: Final = """\
On a third of a core, the agent and its AF_XDP loop are stopped for 67 of every 100 ms:"""
CONTROL_TEXT: Final = """\
As a control, an agent joins only real agents. They all share the machine's processors, and their
tables are large enough from the start:"""
NO_JOINS: Final = """\
The last run measured no agent among stand-ins. [benchmarks.md](benchmarks.md#gossip) has a join
with a million sessions."""
LOAD_TEXT: Final = """\
## What the others cost a host

While connections open and end, a host sends its changes ten times a second, up to 166 in a
datagram. Here the stand-ins close a session for each that they open. The agent reads the gossip on
one core, and misses batches if that core cannot keep up. The memory is its resident set with the
session tables, but without the [other BPF maps](../../docs/measurements.md#memory). The peak
includes the
join. Stand-ins that stall look like failing hosts, which costs the agent much more CPU time."""
LOSS_TEXT: Final = """\
## A fifth of the hosts fail

These stand-ins stop at the same moment, as in a rack without power. The time runs until the agent
has declared the last of them dead."""
LEFT_OUT: Final = """\
## What the stand-ins leave out

* **Gossip with each other.** Each has the measured agent as its only peer, and sends no member
  list. So these figures show neither a cold start nor a partition.
* **Large tables.** A stand-in stores only its own sessions and the agent's. In a real peer's
  table they lie further apart, so its snapshot costs more cache misses.
* **Failure detection among themselves.** Each survivor accuses each lost host once, after 1.1 s.
  Real agents repeat that until they have a quorum.
* **Sockets and a data path.** Their sessions have no packets, so no client of a lost host is reset.
  The other real host's small snapshot arrives early, so few strays are flooded during a join.
* **Their own processors.** They take turns on one core, so their bursts arrive more slowly. A
  stand-in that runs late also waits longer before it finds the agent down.
* **A network.** The veth links have no delay or loss, and the sender's core does the kernel's work
  of receiving. Multicast is on; without it, a host also sends each batch to each peer.
* **Other loads.** The POP has two TCP services, and only IPv4 sessions. The stand-ins open none
  during the join or the loss."""
SIMULATED_TEXT: Final = """\
## Until every host has a new session

The simulator runs the real gossip code of all hosts in virtual time. The delay is the longest among
a sample of the sessions. A record waits up to 100 ms for its batch, and as long again for the
receiver's next iteration."""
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
the kernel holds, so size a memory limit with [measurements.md](../../docs/measurements.md#memory)
too."""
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

The figures are from version {release}. {date}
The command was `{command}`."""
HEALTH: Final[Columns] = {
    "found down": "found_down", "live peers down": "live_peers_found_down",
    "requests served": "requests", "clients failed": "clients_failed",
    "longest wait, ms": "longest_wait_ms", "stand-ins, %": "stand_ins_core_percent",
    "their stalls": "stand_ins_stalls",
}  # fmt: skip
JOIN: Final[Columns] = {
    "hosts": "hosts", "sessions": "sessions", "join, s": "value", "partial": "partial",
    "CPU time, s": "cpu_s", "us for each session": "cpu_us_a_session", **HEALTH,
}  # fmt: skip
CONTROL: Final[Columns] = {
    "hosts, with the new one": "hosts", "sessions": "sessions", "join, s": "value",
    "CPU time of the new agent, s": "cpu_s", "bytes received for each session": "bytes_a_session",
    "partial": "partial",
}  # fmt: skip
LOAD: Final[Columns] = {
    "hosts": "hosts", "opens a second": "opens_a_s", "datagrams in a second": "datagrams_a_s",
    "Mbit/s in": "mbit", "% of a core": "value", "MiB": "resident_mib", "peak MiB": "peak_mib",
    "batches missed": "batches_missed", "entries refused": "records_refused", **HEALTH,
}  # fmt: skip
LOSS: Final[Columns] = {
    "hosts": "hosts", "lost": "lost_hosts", "all dead after, s": "value",
    "measured for, s": "seconds", "CPU time, s": "cpu_s", **HEALTH,
}  # fmt: skip
SIMULATED: Final[Columns] = {
    "hosts": "hosts", "opens a second on each": "opens", "datagrams in a second": "value",
    "delay, ms": "window_most_ms",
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


def busy_paragraphs(busy: Result) -> Iterator[str]:
    """Yields the section on the benchmark `busy`."""
    yield BUSY_TEXT.format(
        command=busy.command, release=busy.machine["release"], processor=busy.machine["cpu"]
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
        shown = {**row, "value": "timed out"} if row["value"] is None else row
        rows[row["what"]].append(shown)

    def section(text: str, what: str, columns: Columns) -> tuple[str, ...]:
        return (text, table(rows[what], columns)) if rows[what] else ()

    date = rows["measured"][0]["note"]
    paragraphs = [
        INTRODUCTION,
        COLUMNS_TEXT,
        *(section(JOIN_TEXT, phases.JOIN, JOIN) or (JOIN_TEXT, NO_JOINS)),
        *section(THROTTLED_TEXT, phases.THROTTLED_JOIN, JOIN),
        *section(CONTROL_TEXT, "join", CONTROL),
        *section(LOAD_TEXT, phases.LOAD, LOAD),
        *section(LOSS_TEXT, phases.LOSS, LOSS),
        LEFT_OUT,
        *section(SIMULATED_TEXT, "simulated", SIMULATED),
        *(busy_paragraphs(busy) if busy else ()),
        LARGE_TESTS,
        MACHINE_TEXT.format(command=result.command, release=result.machine["release"], date=date),
        "\n".join(machine),
    ]
    return "\n\n".join(paragraphs) + "\n"
