# SPDX-License-Identifier: BSD-2-Clause
"""Measures how a host joins a POP that has many sessions.

The results are the duration of the join, the bytes transferred, and the extra delay in the other
hosts' gossip.
"""

from __future__ import annotations

import json
import os
import sys
import threading
import time
from collections.abc import Sequence
from typing import Any, Final

from bench.gossip.figures import Effort, Row, percentiles, row
from bench.gossip.memory import memory
from bench.gossip.opener import NS_PER_S
from bench.gossip.pop import GossipPop, pop_of, wait_until
from bench.gossip.watch import Propagation, TableMonitor
from pyxdp_gossip.popbox import leftovers, names
from pyxdp_gossip.popbox.agents import default_settings, to_toml
from pyxdp_gossip.popbox.processes import Process, python_command

# The tables hold this multiple of the initial sessions, and the sessions that are opened later.
CAPACITY_FACTOR: Final = 1.1
UDP_PORT: Final = 443
SESSIONS_V6: Final = 1024  # The benchmark opens no IPv6 sessions.
LIVE_OPENS_PER_S: Final = 500  # The rate of new connections at one host while another host joins.
LIVE_SESSIONS: Final = 10 * LIVE_OPENS_PER_S  # That host keeps this many of them open.
POLL_PAUSE_S: Final = 0.0002
WARM_UP_NS: Final = 500_000_000
SHARE_BEFORE_JOIN: Final = 0.2  # The join starts after this share of `Effort.live_s`.
HOW: Final = (
    "join: from the start of the agent's loop, whose first act is HELLO, to synced; "
    "bytes_a_session: all that the bridge sent to the joining host meanwhile, from Ethernet up. "
    "delay_*: from accept() at host 1 to the last of the other old hosts, before and during."
)


class Member:
    """Controls one host's agent, which runs in a `bench.gossip.member` process."""

    def __init__(self, pop: GossipPop, host: int, sessions: int) -> None:
        box = pop.box
        folder = box.host_folder(host)
        pins = leftovers.pin_folder(os.getpid()) / f"host-{host}"
        tables = default_settings(host, folder, pins, box.host_cgroup(host))
        tables["service"].append({"vip": names.VIP4, "port": UDP_PORT, "protocol": "udp"})
        tables["gossip"]["preset"] = "lan"
        tables["table"] = {"sessions_v4": sessions, "sessions_v6": SESSIONS_V6}
        path = folder / "member.toml"
        path.write_text(to_toml(tables))
        argv = python_command("bench.gossip.member", str(path))
        self._process: Process = box.start_on_host(host, "member", argv, piped=True)

    def read_reply(self) -> Any:
        """Reads the process's next line of output, and parses it as JSON."""
        pipe = self._process.popen.stdout
        assert pipe is not None  # The process was started with pipes.
        line = pipe.readline()
        if not line:
            raise RuntimeError(f"{self._process.name} ended: {self._process.log_tail()}")
        return json.loads(line)

    def send(self, *command: object) -> None:
        """Sends a command without waiting. `read_reply` returns its result."""
        pipe = self._process.popen.stdin
        assert pipe is not None  # The process was started with pipes.
        pipe.write(json.dumps(command).encode() + b"\n")
        pipe.flush()

    def request(self, *command: object) -> Any:
        """Sends a command and returns its result."""
        self.send(*command)
        return self.read_reply()


def fill(members: Sequence[Member], sessions: int) -> None:
    """Makes each member claim its share of the sessions, and waits until all tables have them."""
    share = sessions // len(members)
    for number, member in enumerate(members):
        sys.stderr.write(f"gossip: member {number + 1} enters {share} sessions\n")
        member.request("claim", number * share, share)
    whole = share * len(members)

    def everywhere() -> bool:
        return all(member.request("size") == whole for member in members)

    wait_until("all sessions are everywhere", everywhere, pause_s=0.1)


def bytes_sent(pop: GossipPop, host: int) -> int:
    """Returns the number of bytes that the bridge has sent to a host."""
    argv = ["ip", "-j", "-s", "link", "show", names.host_port(host)]
    shown = json.loads(pop.box.run_in(pop.box.router_namespace(), argv))
    return int(shown[0]["stats64"]["tx"]["bytes"])


class Newcomer(threading.Thread):
    """A thread that starts the last host's agent after a delay, while the table monitor runs."""

    def __init__(self, pop: GossipPop, host: int, sessions: int, wait_s: float) -> None:
        super().__init__(daemon=True)
        self._pop, self._host = pop, host
        self._sessions, self._wait_s = sessions, wait_s
        self.joined: dict[str, Any] | None = None
        self.bytes = 0
        self.launched_at = 0
        self.size = 0

    def run(self) -> None:
        """Starts the agent and waits for the join. `joined` stays None if that fails."""
        time.sleep(self._wait_s)
        self.launched_at = time.monotonic_ns()
        before = bytes_sent(self._pop, self._host)
        member = Member(self._pop, self._host, self._sessions)
        joined = member.read_reply()
        self.bytes = bytes_sent(self._pop, self._host) - before
        self.size = member.request("size")
        self.joined = joined


def delays(seen: Propagation, begin: int, end: int) -> list[float]:
    """Returns the delays of the sessions that were accepted between `begin` and `end`."""
    pairs = zip(seen.begun, seen.last, strict=True)
    return [delay for at, delay in pairs if begin <= at < end]


def result(effort: Effort, seen: Propagation, newcomer: Newcomer, started_at: int) -> Row:
    """Builds the result row of a join."""
    joined = newcomer.joined
    assert joined is not None  # `join` raises an error before this call if the join failed.
    before = percentiles(delays(seen, started_at + WARM_UP_NS, newcomer.launched_at))
    during = percentiles(delays(seen, joined["begun"], joined["synced"]))
    more = None if None in (before["p99"], during["p99"]) else during["p99"] - before["p99"]
    return row(
        what="join",
        value=(joined["synced"] - joined["begun"]) / NS_PER_S,
        unit="s",
        target="<= 0.4 s",
        sessions=effort.joined,
        hosts=effort.hosts + 1,
        cpu_s=round(joined["cpu_s"], 3),
        partial=joined["partial"],
        known=newcomer.size,
        bytes_a_session=round(newcomer.bytes / effort.joined, 2),
        bytes_target="<= 18",
        delay_before_p99=before["p99"],
        delay_during_p99=during["p99"],
        delay_more_ms=None if more is None else round(more, 3),
        delay_target="<= 5 ms more",
        missing=seen.missing,
        how=HOW,
    )


def join(effort: Effort, _seed: int) -> list[Row]:
    """Fills a POP with sessions, then adds a host while host 1 keeps accepting connections."""
    size = int(effort.joined * CAPACITY_FACTOR) + LIVE_SESSIONS
    newest = effort.hosts + 1
    with pop_of(newest, running=0) as pop:
        members = [Member(pop, host, size) for host in range(1, newest)]
        for member in members:
            member.read_reply()
        pop.settle(range(1, newest))
        empty = [member.request("parts") for member in members]
        fill(members, effort.joined)
        full = [member.request("parts") for member in members]
        opener = pop.opener(
            1, int(LIVE_OPENS_PER_S * effort.live_s), LIVE_OPENS_PER_S, LIVE_SESSIONS
        )
        views = [pop.view(host) for host in range(2, newest)]
        monitor = TableMonitor(views, [opener], 1, POLL_PAUSE_S)
        newcomer = Newcomer(pop, newest, size, effort.live_s * SHARE_BEFORE_JOIN)
        started_at = time.monotonic_ns()
        opener.start()
        newcomer.start()
        seen = monitor.run()
        wait_until("it has joined", lambda: not newcomer.is_alive())
        opener.stop()
        if newcomer.joined is None:
            raise RuntimeError("the newcomer did not join")
        joined = result(effort, seen, newcomer, started_at)
        return [joined, *memory(effort.joined, effort.hosts, size, empty, full)]
