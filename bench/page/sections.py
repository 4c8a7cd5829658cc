# SPDX-License-Identifier: BSD-2-Clause
"""Defines which results bench/results/benchmarks.md shows, and how each was measured."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from bench.harness.result_file import Row

MILLION: Final = 1_000_000
JOINING, AS_JSON = "joining the bytes", "its reply as JSON"


@dataclass(frozen=True, slots=True)
class Section:
    """One table of the page.

    Attributes:
        benchmark: the name of the benchmark whose rows the table shows.
        lines: maps the name of each line to the values that identify its row.
        method: the paragraph below the table, on the set-up and on what limits the results.
    """

    title: str
    benchmark: str
    lines: Mapping[str, Mapping[str, Any]]
    method: str

    def named(self, rows: Sequence[Row]) -> Iterator[tuple[str, Row]]:
        """Yields each line that was measured, with its row."""
        for name, wanted in self.lines.items():
            matches = (row for row in rows if all(row.get(key) == wanted[key] for key in wanted))
            if row := next(matches, None):
                yield name, row


def _load(what: str, variant: str = "ours-xdp", peer: str = "XDP_PASS") -> dict[str, str]:
    return {"what": what, "variant": variant, "peer": peer}


def _lookup(family: int | None, entries: int, hit_percent: int) -> dict[str, Any]:
    return {"what": "look up", "family": family, "entries": entries, "hit_percent": hit_percent}


def _case(what: str, case: str | None = None) -> dict[str, str | None]:
    return {"what": what, "case": case}


def _udp(what: str, case: str, peer: str = "socket, uvloop") -> dict[str, str]:
    return {"what": what, "case": case, "peer": peer}


OWN_TRAFFIC: Final = Section(
    "Cost for the host's own traffic",
    "overhead",
    {
        "requests on open connections": _load("requests"),
        "requests, compared with no XDP program": _load("requests", peer="nothing"),
        "requests, beside 100,000 idle connections": _load("requests", "ours-xdp-crowded"),
        "HTTP/2 requests": _load("HTTP/2 requests"),
        "HTTP/3 requests": _load("HTTP/3 requests"),
        "bulk transfers": _load("bulk"),
        "new connections that close at once": _load("connections"),
        "the same, compared with no XDP program": _load("connections", peer="nothing"),
        "new connections that live long enough to be announced": _load("announced connections"),
        "the same in a POP of two": _load("announced connections", "ours-xdp-pair"),
        "the same, with two packets after the proxy's close": _load(
            "connections with late packets", "ours-xdp-pair"
        ),
        "new HTTPS connections": _load("HTTPS connections"),
        "new HTTPS connections, compared with no XDP program": _load(
            "HTTPS connections", peer="nothing"
        ),
        "new HTTPS connections, resumed": _load("resumed HTTPS connections"),
        "new connections, under `assess` alone": _load("connections", "assess", "nothing"),
    },
    "A higher ratio is better. Each rate is what one core would reach, computed from the CPU time "
    "of client, nginx, agent and veth together. Connections that close at once are never "
    "announced, so they cost no table entry and no gossip. The agent has the file that `init` "
    "writes. The POP has one host, or two where stated: [scaling.md](scaling.md) has more.\n\n"
    "The comparison with an empty XDP program shows this project's own cost. The one with no "
    "program adds the driver's cost of XDP, which on a veth includes a copy of each packet. The "
    "own cost is that of the XDP and sockops programs, the agent, and two tc filters. This host "
    "has a UDP service, so it would have both filters on a real NIC too. New connections are near "
    "their floor: on a Zen 5, empty programs on the same four hooks already cost 2 %, and both "
    "filters together only 1.5 %.",
)
PACKETS: Final = Section(
    "One packet in the XDP program",
    "xdp",
    {
        "forwarded TCP segment, 1,000,000 sessions": {
            "what": "segment of a stray",
            "order": "random",
        },
        "forwarded UDP datagram, 1,000,000 sessions": {
            "what": "UDP datagram of a stray",
            "order": "random",
        },
        **{
            f"{what}, {sockets:,} sockets": {"what": what, "entries": sockets}
            for what in (
                "own connection, ACK of two segments",
                "own connection, ACK of 64 KiB",
                "stray passed to the AF_XDP loop",
                "received stray",
                "SYN",
                "SYN, with hand_off",
                "SYN, program and stack",
            )
            for sockets in (100_000, MILLION)
        },
    },
    "A lower ratio is better. The first two lines compare all the work of forwarding with a single "
    "lookup in the kernel's LRU hash map. The others are for a host with that many open sockets. "
    "Each packet belongs to another session, so it misses the CPU's caches. `hand_off` is on, "
    "except in the two plain SYN lines. It adds a socket lookup to a SYN, whose cache misses the "
    "stack would otherwise have. The last two lines show what remains of that: they include the "
    "veth, the stack and its SYN-ACK. A stray that is passed to the loop costs the sum of its line "
    "here and of [the loop alone](#the-af_xdp-loop-alone), plus the driver's time. Half of "
    "Katran's time is out of reach with many sessions: on a Zen 5, one cache miss and the headers "
    "take 0.4 to 0.5 of it, and an XDP program cannot overlap the misses of two frames.",
)
FORWARDING: Final = Section(
    "Forwarding over a veth",
    "backlog",
    {
        name: {"forwarder": ours, "peer": peer}
        for name, ours, peer in (
            ("XDP program, compared with the same job in DPDK", "ours-xdp", "dpdk-peer"),
            ("AF_XDP loop, compared with the same job in DPDK", "ours-xsk", "dpdk-peer"),
            ("`Forwarder.run`, compared with the same job in DPDK", "ours-run", "dpdk-peer"),
            ("Python forwarder, compared with the same job in DPDK", "ours-python", "dpdk-peer"),
            ("Python forwarder, compared with the loop in C", "ours-python", "ours-xsk-alone"),
            ("XDP program, mixed traffic", "ours-xdp-mixed", "testpmd-mixed"),
            ("AF_XDP loop, mixed traffic", "ours-xsk-mixed", "testpmd-mixed"),
            ("XDP program, compared with testpmd", "ours-xdp", "testpmd"),
            ("XDP program, VXLAN", "ours-xdp-vxlan", "kernel-vxlan"),
            ("XDP program, IPv6 compared with IPv4", "ours-xdp-ipv6", "ours-xdp"),
            ("AF_XDP loop, compared with testpmd", "ours-xsk", "testpmd"),
            ("AF_XDP loop, compared with plain C", "ours-xsk", "xdpsock-like"),
            ("AF_XDP loop behind a bare redirect", "ours-xsk-alone", "testpmd"),
            ("AF_XDP loop, VXLAN", "ours-xsk-vxlan", "kernel-vxlan"),
            ("AF_XDP loop, IPv6 compared with IPv4", "ours-xsk-ipv6", "ours-xsk"),
        )
    },
    "A lower ratio is better. One core receives a backlog of 1,000 frames and then forwards it, so "
    "no sender limits the result. Ours looks up each frame among a million sessions and "
    "encapsulates it; testpmd and plain C only swap the MAC addresses. The IPv6 lines use IPv6 for "
    "the clients and the tunnel. Mixed traffic has 32 services, 30 % IPv6 and 25 % UDP.\n\n"
    "[DPDK with rte_hash](../csrc/dpdk_peer.c) looks up the same sessions, and writes the "
    "same headers with this project's code. Like testpmd, it uses DPDK's AF_XDP driver, and passes "
    "nothing to its host. The [Python forwarder](../library/in_place.py) calls "
    "`receive_into`, `forward_in_place` and `send_from`, behind a filter for the service's port. "
    "`Forwarder.run` replaces these three calls. Both take bursts of 256, and DPDK of 64, which is "
    "the limit of its bulk lookup. Ours sleep while idle, whereas DPDK spins. A veth signals a "
    "sleeping socket for each frame, so only our times include that cost.\n\n"
    "A veth has no zero-copy mode. The loop's time includes the XDP program, which must look up "
    "each frame to keep the host's own traffic out of the loop. The bare redirect skips that "
    "lookup, as testpmd does; an agent never runs that way.",
)
LOOP: Final = Section(
    "The AF_XDP loop alone",
    "loop",
    {
        "one service": {"what": "loop on rings in memory", "entries": MILLION},
        "32 services, IPv6 and UDP": {"what": "loop with mixed traffic"},
    },
    "A lower figure is better. The loop runs on rings in memory, without the driver and the XDP "
    "program. The other loop only copies the outer headers. A minimal frame takes 67 ns at "
    "10 Gbit/s. The frames are of a million sessions with 16 owners, and the XDP program has "
    "already looked them up. They are in the core's own cache, which a NIC's are not.",
)
PLANES: Final = Section(
    "CPU time of the two planes",
    "planes",
    {
        f"AF_XDP loop, {rate:,} strays a second": {"what": f"AF_XDP loop, {rate:,} strays a second"}
        for rate in (1_000, 27_000, 100_000)
    },
    "A lower ratio is better. Wake-ups limit the loop at a low rate, and copy mode at a high one. "
    "The time includes the veth, the sender's system call and the sink.",
)
GOSSIP: Final = Section(
    "Gossip",
    "gossip",
    {
        "first response after a change of next hops, median": _case("change"),
        "the same for a connection that has just opened": _case("change", "opened a moment ago"),
        "a new connection is in all 8 hosts' tables, p99": _case("latency"),
        "the same with 1 % packet loss, p99.9": _case("loss"),
        "a killed host is declared dead, median": _case("death"),
        "a joining host has loaded a million sessions": _case("join"),
        "an idle agent among 100 hosts": _case("idle"),
        "size of a session on the wire": _case("conntrackd", "size, FTFW"),
        "receiver's CPU time for a session": _case("conntrackd", "receiver's CPU, FTFW"),
        "a starting host has loaded 100,000 sessions": _case("conntrackd", "full state, FTFW"),
    },
    "A lower figure is better. All agents share the machine's processors with the programs that "
    "measure them. Until a new connection is in the tables, its strays reach the owner by a flood. "
    "The senders are not compared, because conntrackd reads its states from the kernel, while ours "
    "gets prepared records here; [scaling.md](scaling.md) has the cost with real connections, "
    "and joins of other sizes.",
)
LOOKUPS: Final = Section(
    "Lookups in the session table",
    "lookup",
    {
        **{
            f"IPv{family}, {size:,} sessions, {percent} % hits": _lookup(family, size, percent)
            for family, size in ((4, MILLION), (6, MILLION), (4, 100 * MILLION))
            for percent in (100, 0)
        },
        "the whole forwarder, compared with a lookup alone": _lookup(4, MILLION, 100)
        | {"what": "forward", "peer": "rte_hash"},
    },
    "A lower ratio is better. Both tables look up bursts of keys, as the gossip does. Ours is "
    "the BPF array that an agent has, with small pages, whereas rte_hash has huge ones. Its IPv6 "
    "keys are padded to 48 bytes, which it compares fastest. Memory limits both: each lookup reads "
    "a cache line at a random place. For IPv6 misses, one such load without a hash already takes "
    "0.44 of rte_hash's time on a Zen 5, and buckets of one cache line gained nothing.",
)
SAME_JOB: Final = "forwarder on rte_hash"
FORWARDER: Final = Section(
    "The forwarder alone",
    "lookup",
    {
        f"{name}, {size:,} sessions": _lookup(family, size, percent)
        | {"what": "forward", "peer": peer}
        for name, family, percent, peer in (
            ("IPv4 hits", 4, 100, SAME_JOB),
            ("mixed hits", None, 100, SAME_JOB),
            ("IPv6 hits", 6, 100, SAME_JOB),
            ("IPv4 misses", 4, 0, SAME_JOB),
            ("IPv6 misses", 6, 0, SAME_JOB),
            ("IPv4 hits after `remove_idle()`", 4, 100, "a table without expiry"),
        )
        for size in (10_000, MILLION)
    },
    "A lower ratio is better. The C code of `Forwarder` parses, looks up and encapsulates each "
    "frame, without I/O. Misses are flooded. Mixed traffic has 32 services, 30 % IPv6 and 25 % "
    "UDP. The [forwarder on rte_hash](../csrc/lookup_rte_forward.c) writes the same bytes "
    "with this project's templates and its general parser, not with the fast path for plain "
    "frames. Both sides' tables have huge pages. rte_hash needs more memory, so its time with a "
    "million sessions depends on its share of the L3 cache, and the ratio can approach that of "
    "10,000. The rounds therefore come from five processes.\n\n"
    "After `remove_idle()`, the first frame of each session writes to its entry. The last two "
    "lines call it once per million frames, so that 1 % and 62 % of the frames are such ones. "
    "The cost is under 5 % once the sessions average 20 frames between two calls.",
)
CALLS: Final = Section(
    "Single calls from Python",
    "micro",
    {
        name: {"what": what, "peer": peer}
        for name, what, peer in (
            ("`HeaderTemplate.apply`", "HeaderTemplate.apply, 60 bytes", JOINING),
            ("the same with 1,514 bytes", "HeaderTemplate.apply, 1514 bytes", JOINING),
            ("`HeaderTemplate.strip`", "HeaderTemplate.strip, 60 bytes", "slicing the bytes"),
            ("`session_key`, 2 services", "session_key, 2 services", "inet_pton"),
            ("`session_key`, a list of 2,048", "session_key, 2,048 services", "inet_pton"),
            ("`table[key].owner`", "session table, IPv4: table[key].owner", "dict"),
            ("first key of a million", "next(iter(table)), a million sessions", "dict"),
            ("`bool()` of a read-only table", "bool(reader), a million sessions", "dict"),
            ("`Forwarder.build`, 2,048 services", "Forwarder.build, 2,048 services", "inet_aton"),
            ("`Forwarder.forward`, 64 frames", "Forwarder.forward, 60 bytes", JOINING),
            ("`XskSocket.send`, one frame", "XskSocket.send, one frame", "AF_PACKET socket"),
            ("`XskSocket.send`, 64 frames", "XskSocket.send, 64 frames", "AF_PACKET socket"),
            ("`RemoteNode.stats()`, 2 services", "RemoteNode.stats(), 2 services", AS_JSON),
            ("the same with 2,048 services", "RemoteNode.stats(), 2,048 services", AS_JSON),
        )
    }
    | {
        "`RemoteNode.is_ready`": _case("RemoteNode.is_ready", "ours"),
        "`RemoteNode.status()`": _case("RemoteNode.status()", "ours"),
        "a bare round trip on a new Unix socket": _case(
            "RemoteNode.is_ready", "floor: a bare round trip"
        ),
    },
    "A lower ratio is better. The frames have 60 bytes, and the headers are GUE over IPv4. The "
    "comparisons are floors: joining or slicing bytes, packing addresses that are already apart, "
    "a dict, and encoding and decoding the agent's reply. The tables of the lookups fit into the "
    "cache here. `send` uses a veth in copy mode, where "
    "the kernel takes nearly all the time. The agent is idle. `stats()` and `status()` wait for "
    "its next iteration, and `status()` runs the self-checks.",
)
BUSY, SPARSE = "UDP echo in bursts of 224", "UDP echo at 1,000 a second"
ONE_TIME, LONG = "UDP echo, one-time clients", "UDP echo, one-time clients, 1,200 bytes"
NODE: Final = "UDP echo with a node,"
MANY, ONCE = f"{NODE} 20,000 clients", f"{NODE} one-time clients"
PYTHON: Final = Section(
    "AF_XDP from Python",
    "python",
    {
        "receive in bursts": _case("receive", "bursts"),
        "send in bursts": _case("send", "bursts"),
        "drain a backlog in bursts": _case("take", "bursts"),
        "drain a backlog packet by packet": _case("take", "packets"),
        "with a node: 1,000 clients, `bursts()`": _udp(f"{NODE} 1,000 clients", "bursts(), uvloop"),
        "with a node: 20,000 clients, `bursts()`": _udp(MANY, "bursts(), uvloop"),
        "with a node: 20,000 clients, `DatagramProtocol`": _udp(MANY, "transport, uvloop"),
        "with a node: 20,000 clients, `bursts()` and `claim()`": _udp(
            MANY, "bursts(), with claims"
        ),
        "with a node: one-time clients, `bursts()`": _udp(ONCE, "bursts(), uvloop"),
        "with a node: one-time clients, `DatagramProtocol`": _udp(ONCE, "transport, uvloop"),
        "with a node: 500 clients, `proxy.py`": _case("UDP proxy, 500 clients", "proxy.py, uvloop"),
        "busy UDP echo server, `bursts()`, asyncio": _udp(BUSY, "bursts(), asyncio"),
        "busy UDP echo server, `bursts()`, uvloop": _udp(BUSY, "bursts(), uvloop"),
        "the same, compared with `recvmmsg`": _udp(BUSY, "bursts(), uvloop", "socket, recvmmsg"),
        "busy UDP echo server, `datagrams()`, asyncio": _udp(BUSY, "datagrams(), asyncio"),
        "busy UDP echo server, `datagrams()`, uvloop": _udp(BUSY, "datagrams(), uvloop"),
        "busy UDP echo server, `DatagramProtocol`, asyncio": _udp(BUSY, "transport, asyncio"),
        "busy UDP echo server, `DatagramProtocol`, uvloop": _udp(BUSY, "transport, uvloop"),
        "busy UDP echo server, `recvmmsg` without AF_XDP": _udp(BUSY, "socket, recvmmsg"),
        "one-time clients, `bursts()`, uvloop": _udp(ONE_TIME, "bursts(), uvloop"),
        "the same with 1,200 bytes, `bursts()`": _udp(LONG, "bursts(), uvloop"),
        "one-time clients, `DatagramProtocol`, uvloop": _udp(ONE_TIME, "transport, uvloop"),
        "the same with 1,200 bytes, `DatagramProtocol`": _udp(LONG, "transport, uvloop"),
        "dnslib server, one-time clients, uvloop": _udp("dnslib", "transport, uvloop"),
        "aioquic HTTP/3 server, 16 connections, uvloop": _udp("aioquic", "transport, uvloop"),
        "1,000 datagrams a second, `datagrams()`, asyncio": _udp(
            SPARSE, "datagrams(), asyncio", "socket, asyncio"
        ),
        "1,000 datagrams a second, `datagrams()`, uvloop": _udp(SPARSE, "datagrams(), uvloop"),
        "the same with 16 queues": _udp(f"{SPARSE}, 16 queues", "datagrams(), uvloop"),
    },
    "A higher ratio is better for a rate, and a lower one for a time: 0.25 means four times as "
    "many datagrams for each CPU second. Copy mode and the sender on the other core limit the "
    "rates. Only the UDP servers read the packets' contents. Draining in bursts is near its floor: "
    "on a Zen 5, the C loop with empty Python calls takes 1.35 times as long as without, and "
    "`receive_into` adds under 1 % to the cost of a received packet.\n\n"
    "A UDP server's time is that of its process and of its host's receive path, which runs in NAPI "
    "threads. The client's receive path is excluded, although it frees the sent packets. Client "
    "and server take turns on one core, so a server gets each burst whole. An ordinary socket runs "
    "behind an empty XDP program. `DatagramProtocol`, dnslib and aioquic run unmodified on "
    "`xg.create_datagram_endpoint`.\n\n"
    "In the rows with a node, both sides run one with the file that `init` writes, and its time is "
    "included. Their 1,000 or 20,000 clients take turns, at up to 100,000 datagrams a second in "
    "all and in bursts of 128, after two rounds of warm-up. A client that sends less often gains "
    "less, down to the rows of one-time clients.\n\n"
    "A busy server gets bursts of 224 datagrams of 64 bytes from one client. One-time clients are "
    "behind a gateway, and send one datagram each, in bursts of 64. Their replies "
    "[take the stack](../../docs/library/python-udp.md#differences-from-an-ordinary-socket), "
    "except for the short ones of a `UdpSocket` without an agent. At 1,000 a second, "
    "both sides also pay for the veth's copy of each request, and for waking the NAPI thread.",
)
OVERLOAD_METHOD: Final = (
    "500 clients send at a fixed rate from another core, which also plays the proxies' backend. An "
    "answer is in time within one second. A load of 100 % is the capacity of the faster server "
    "of a pair. The offered rate is the one that the clients reached, which may be below that "
    "target. Each point is the median of its windows. A window lasts 1.25 s, after a "
    "warm-up of the same length, and the loads and servers take turns. Both servers of a pair "
    "request the same receive buffer, and both proxies run beside a node. Slightly above the "
    "capacity, that buffer is still filling, which hides some losses. On a shared machine, a "
    "server's capacity varies by up to a factor of two between windows. Where there are several, "
    "the plot's bands span their lowest and highest rate of answers in time."
)
SECTIONS: Final = (
    OWN_TRAFFIC,
    PACKETS,
    FORWARDING,
    LOOP,
    PLANES,
    GOSSIP,
    LOOKUPS,
    FORWARDER,
    CALLS,
    PYTHON,
)
