# SPDX-License-Identifier: BSD-2-Clause
"""Defines which results docs/measurements/benchmarks.md shows, and the bottleneck of each."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, Final

from bench.result_file import Row, is_number

ROWS_MAX: Final = 12
MILLION: Final = 1_000_000
# Values from this one up are rounded to integers. Smaller values are shown with two decimals.
WHOLE_FROM: Final = 10
TENTH: Final = 0.1  # Values below this are shown with two significant digits.


def figure_of(row: Row) -> Any:
    """Returns our measurement, which a benchmark stores under "ours" or under "value"."""
    return row.get("ours", row.get("value"))


def has(**wanted: Any) -> Callable[[Row], bool]:
    """Returns a predicate that is true for rows with these values."""
    return lambda row: all(row.get(key) == value for key, value in wanted.items())


def by(*keys: str) -> Callable[[Row], str]:
    """Returns a function that names a row by its values for these keys."""
    return lambda row: ", ".join(display_name(str(row[key])) for key in keys if row.get(key))


BY_WHAT: Final = by("what")
COLUMNS: Final = ("what", "ours", "unit", "peer", "theirs", "ratio")
"""The columns of every table, on a page or in a terminal. Other keys appear only in the file."""
DISPLAY_NAMES: Final = {
    "ours-xdp": "XDP program",
    "ours-xdp-crowded": "XDP program, beside 100,000 open connections",
    "ours-xsk": "AF_XDP loop",
    "ours-xsk-loop": "AF_XDP loop alone",
    "xdp-macswap": "MAC addresses swapped in XDP",
    "xdpsock-like": "plain AF_XDP loop",
    "kernel-vxlan": "kernel's VXLAN device",
    "kernel-vxlan-rps": "kernel's VXLAN device with RPS",
    "wire_bytes": "size on the wire",
    "end_to_end": "from one host's events to another's table",
    "idle": "an agent at rest",
    "nothing": "no XDP program",
    "busy_poll on": "busy polling",
}
"""Maps the names in a result file to the names that are shown to the reader."""
MEASURES: Final = {
    "entries": "{:,} sessions",
    "sessions": "{:,} sessions",
    "hit_percent": "{} % are there",
    "frame_bytes": "{} bytes",
    "hosts": "{} hosts",
    "percent": "{} % lost",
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
    return f"{value:.2f}" if abs(value) >= TENTH else f"{value:.2g}"


def cells(name: str, row: Row) -> tuple[str, ...]:
    """Returns the cells of one table row, in the order of `COLUMNS`."""
    peer = display_name(str(row["peer"])) if row.get("peer") else ""
    figures = (figure_of(row), row.get("theirs"), row.get("ratio"))
    ours, theirs, ratio = map(short, figures)
    return name, ours, str(row.get("unit", "")), peer, theirs, ratio


@dataclass(frozen=True, slots=True)
class Headline:
    """One ratio in the table at the top of the page. `is_in` selects its result row."""

    what: str
    benchmark: str
    is_in: Callable[[Row], bool]


@dataclass(frozen=True, slots=True)
class Section:
    """One benchmark's section of the page.

    Attributes:
        command: The command that runs the benchmark.
        bound_by: A description of the bottleneck that limits the results.
        shows: Selects the rows for the table, which shows at most `ROWS_MAX` rows.
        name: Returns the name of a row.
    """

    title: str
    command: str
    bound_by: str
    shows: Callable[[Row], bool]
    name: Callable[[Row], str] = BY_WHAT


def _look_up(family: int, entries: int, hits: int) -> Callable[[Row], bool]:
    return has(what="look up", family=family, entries=entries, hit_percent=hits)


def _load(what: str, peer: str = "XDP_PASS") -> Callable[[Row], bool]:
    return has(what=what, variant="ours-xdp", peer=peer)


HEADLINES: Final = (
    Headline("look-up among 1 M sessions, IPv4, half of the keys present", "lookup",
             _look_up(4, MILLION, 50)),
    Headline("the same, IPv6", "lookup", _look_up(6, MILLION, 50)),
    Headline("look-up among 100 M sessions", "lookup", _look_up(4, 100 * MILLION, 100)),
    Headline("whole stray, compared with a look-up alone", "lookup",
             has(what="forward", family=4, entries=MILLION)),
    Headline("a stray in the XDP program, compared with a look-up alone", "xdp",
             has(what="segment of a stray", order="random")),
    Headline("a segment of an own session, among 100,000 sockets", "xdp",
             has(what="segment of an own session")),
    Headline("a received stray, among 100,000 sockets", "xdp", has(what="received stray")),
    Headline("strays by the XDP program, compared with swapped MAC addresses", "forward",
             has(forwarder="ours-xdp", queues=1, peer="xdp-macswap")),
    Headline("strays by a copying AF_XDP loop, compared with a plain one", "forward",
             has(forwarder="ours-xsk", queues=1, peer="xdpsock-like")),
    Headline("strays in VXLAN, compared with the kernel's device", "forward",
             has(forwarder="ours-xdp-vxlan", peer="kernel-vxlan")),
    Headline("a host's own new connections", "overhead", _load("connections")),
    Headline("the same, compared with no XDP program", "overhead", _load("connections", "nothing")),
    Headline("new connections with a TLS handshake", "overhead", _load("HTTPS connections")),
    Headline("the same, compared with no XDP program", "overhead",
             _load("HTTPS connections", "nothing")),
    Headline("a host's requests on open connections", "overhead", _load("requests")),
    Headline("a host's bulk transfers", "overhead", _load("bulk")),
    Headline("session states sent to another host", "gossip", has(what="conntrackd", case=None)),
    Headline("sender's CPU time per session state", "gossip",
             has(what="conntrackd", case="sender's CPU, FTFW")),
)  # fmt: skip

VETH: Final = (
    "Limited by the veth and its kernel: the XDP program shares a core with sender and sink, and "
    "for the AF_XDP loop the kernel copies each frame. A stray also costs the sender's core a "
    "cache miss, because its session is looked up there. testpmd looks nothing up."
)
CROWDED_OR_NOT: Final = ("ours-xdp", "ours-xdp-crowded")
GOSSIP: Final = ("latency", "loss", "death", "join", "idle", "wire_bytes")
XDP: Final = (
    "segment of an own session", "received stray", "forwarded stray", "SYN of a new session",
    "leaves: UDP of a session", "segment of a stray, first of its session", "segment of a stray",
    "UDP datagram of a stray",
)  # fmt: skip
SECTIONS: Final[dict[str, Section]] = {
    "lookup": Section(
        "Look-ups in the session table",
        "python -m bench lookup",
        "Limited by memory: each look-up reads a cache line at a random place.",
        lambda row: row.get("what") == "look up" and row.get("entries") == MILLION,
        lambda row: f"IPv{row.get('family')}, {row.get('hit_percent')} % are there",
    ),
    "sharing": Section(
        "Look-ups while others use the table",
        "python -m bench sharing",
        "Limited by memory access, which a concurrent writer, a second reader or small pages slow "
        "down.",
        has(entries=MILLION),
    ),
    "instructions": Section(
        "Instructions of one stray",
        "python -m bench instructions",
        "A simulated processor counts the instructions, so machine and load do not matter. "
        "rte_hash answers the same look-ups. The other loop looks nothing up, and writes no "
        "headers.",
        has(frame_bytes=64),
    ),
    "xdp": Section(
        "One packet in the XDP program",
        "python -m bench xdp",
        "Limited by cache misses, because each packet belongs to another session. In the rows that "
        "are compared with LRU_HASH, the table has a million sessions, and the peer is one look-up "
        "in a hash map of the kernel. In the rows that are compared with the program of commit "
        "3afdccd, the host has 100,000 open sockets, whose acknowledgements advance.",
        lambda row: row.get("what") in XDP and row.get("order") != "one session",
    ),
    "forward": Section(
        "Forwarding over a veth", "python -m bench forward", VETH, has(queues=1), by("forwarder")
    ),
    "planes": Section(
        "CPU time of the two planes",
        "python -m bench planes",
        "Limited by wake-ups at a low rate, and by copy mode at a high one. The time includes the "
        "veth, the sender's system call and the sink.",
        lambda row: True,
    ),
    "formats": Section(
        "Tunnel formats",
        "python -m bench formats",
        VETH,
        lambda row: "ipv6" not in str(row.get("forwarder")),
        by("forwarder"),
    ),
    "sweep": Section(
        "Settings of the AF_XDP loop",
        "python -m bench sweep",
        VETH,
        lambda row: True,
        by("variant"),
    ),
    "overhead": Section(
        "Cost for the host's own traffic",
        "python -m bench overhead",
        "Limited by one processor, which client, nginx, agent and veth share. XDP_PASS is a "
        "program that does nothing. `assess` is the command of that name, compared with a host "
        "without it. The POP has one host: [scaling.md](scaling.md) has what each further host "
        "adds.",
        lambda row: (
            (row.get("variant") == "assess" and row.get("what") == "connections")
            or (row.get("variant") in CROWDED_OR_NOT and row.get("peer") == "XDP_PASS")
        ),
        by("what", "variant"),
    ),
    "gossip": Section(
        "Gossip",
        "python -m bench gossip",
        "Limited by the machine's processors, which all agents of the POP share with the programs "
        "that measure them.",
        lambda row: (
            row.get("what") == "change" or (row.get("what") in GOSSIP and row.get("case") is None)
        ),
        by("what", "case"),
    ),
    "python": Section(
        "AF_XDP from Python",
        "python -m bench python",
        "Limited by copy mode, and by the sender on the other core. `packets()` creates a view for "
        "each packet. Only the UDP echo servers read the packets' contents. Their rows show the "
        "server's CPU time, so a lower ratio is better there. The kernel receives in the client's "
        "time, which favours the ordinary socket.",
        lambda row: (
            row.get("case") != "rings"
            and (row.get("what"), row.get("case"))
            not in (("receive", "packets"), ("send", "packets"))
            and row.get("what") != "send back"
        ),
        by("what", "case"),
    ),
    "micro": Section(
        "Single calls from Python",
        "pytest bench/micro --benchmark-json=bench/results/micro.json",
        "Limited by the interpreter: the call costs more than most of the called functions.",
        lambda row: row.get("case") == "ours" and "IPv6" not in str(row.get("what")),
    ),
}
