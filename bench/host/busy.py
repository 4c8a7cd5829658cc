# SPDX-License-Identifier: BSD-2-Clause
"""Measures real agents with default tables in the steady state of a busy POP.

Half of the connections use IPv6, and the server closes each first, so that its entry lingers. The
baseline runs first, on the same agents and at the same rate: connections that are reset after a
moment, which leaves the tables almost empty.
"""

from __future__ import annotations

import mmap
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from bench.harness import programs
from bench.host.event_feed import EventFeed
from pyxdp_gossip.popbox import Box, names
from pyxdp_gossip.popbox.agents import Settings

DEFAULTS: Final[Settings] = {
    "gossip": {"preset": "lan"},
    "table": {"sessions_v4": None, "sessions_v6": None},
}
SESSION_BYTES: Final = 50  # The mean of an IPv4 and an IPv6 session.
TICK_S: Final = 0.01
SHORT_LIFE_S: Final = 0.25
RAMP_PER_S: Final = 1.08  # The factor by which the open sessions rise in a second.
RAMP_RATE: Final = 0.4  # The share of the full rate of opens meanwhile.
MIB: Final = 1 << 20


@dataclass(frozen=True, slots=True)
class Effort:
    """The durations, and the load of the injected events."""

    baseline_s: float = 15
    steady_s: float = 300
    hosts: int = 4
    opens_per_s: int = 50_000  # On each host.
    sessions: int = 5_000_000  # The total over all hosts.


QUICK: Final = Effort(baseline_s=0.5, steady_s=1, hosts=2, opens_per_s=1000, sessions=520)


@dataclass(frozen=True, slots=True)
class Cost:
    """The connections that all hosts opened in a period, and the CPU time of host 1's agent."""

    opens_per_s: float
    us_per_open: float


def _process(box: Box) -> Path:
    process = box.agent(1).process
    assert process is not None
    return Path(f"/proc/{process.pid}")


def _cpu_s(box: Box) -> float:
    threads = (_process(box) / "task").glob("*/schedstat")
    return sum(int(thread.read_text().split()[0]) for thread in threads) / 1e9


def _resident_mib(box: Box) -> float:
    pages = int((_process(box) / "statm").read_text().split()[1])
    return pages * mmap.PAGESIZE / MIB


def _total(box: Box, part: str, name: str) -> int:
    return sum(int(box.agent_stats(host)[part][name]) for host in box.host_ids)


def measure(box: Box, period: Callable[[], None], opened: Callable[[], float]) -> Cost:
    """Runs `period`. `opened` returns the number of connections so far."""
    opens, cpu_s, began = opened(), _cpu_s(box), time.monotonic()
    period()
    opens = opened() - opens
    return Cost(opens / (time.monotonic() - began), 1e6 * (_cpu_s(box) - cpu_s) / opens)


def _row(what: str, box: Box, costs: list[Cost], sessions: int, base_mib: float) -> dict[str, Any]:
    empty, steady = costs
    return {
        "what": what,
        "unit": "us of CPU per connection",
        "hosts": len(box.host_ids),
        "opens_a_s": round(steady.opens_per_s, -2),
        "open_sessions": sessions,
        "ours": round(steady.us_per_open, 3),
        "peer": "almost empty tables",
        "theirs": round(empty.us_per_open, 3),
        "ratio": round(steady.us_per_open / empty.us_per_open, 2),
        "events_lost": _total(box, "dataplane", "socket_events_lost"),
        "records_refused": _total(box, "gossip", "records_refused"),
        "stalls": _total(box, "gossip", "stalls"),
        "base_mib": round(base_mib),
        "resident_mib": round(_resident_mib(box)),
        "needed_mib": round(sessions * SESSION_BYTES / MIB),
    }


@contextmanager
def churning(box: Box, closer: str, network: int) -> Iterator[None]:
    """Opens connections on host 1, from a network of clients that no other run uses."""
    clients = f"11.{network}.0.1", f"fd77::{network}:1"
    words = [names.VIP4, names.VIP6, str(names.VIP_PORT), *clients, closer]
    churn = box.start_on_host(1, f"churn-{network}", [str(programs.churn()), *words])
    time.sleep(1)
    yield
    if churn.popen.poll() is not None:
        raise RuntimeError(f"churn ended: {churn.log_tail()}")
    churn.stop(signal.SIGKILL)


def real_sockets(effort: Effort) -> dict[str, Any]:
    """Measures a POP of two hosts, of which the first opens connections as fast as it can."""

    def opened() -> float:
        return _total(box, "dataplane", "socket_events") / 2

    with Box(hosts=2, clients=0, proxy="none") as box:
        routes = "route add local 11.0.0.0/8 dev lo\nroute add local fd77::/64 dev lo\n"
        box.run_in(box.host_namespace(1), ["ip", "-batch", "-"], routes)
        box.start_agents(settings=DEFAULTS)
        base_mib = _resident_mib(box)
        with churning(box, "client", 1):
            costs = [measure(box, lambda: time.sleep(effort.baseline_s), opened)]
        with churning(box, "server", 2):
            costs.append(measure(box, lambda: time.sleep(effort.steady_s), opened))
            return _row("real sockets", box, costs, programs.CHURN_OPEN_MAX, base_mib)


class Load:
    """Opens connections on all hosts at a fixed rate, and closes the oldest ones."""

    def __init__(self, feeds: list[EventFeed], opens_per_s: int) -> None:
        self._feeds = feeds
        self._opens_per_s = opens_per_s
        self.kept = opens_per_s * SHORT_LIFE_S  # The open connections of each host.

    def opened(self) -> float:
        """Returns the number of connections so far."""
        return sum(feed.opened for feed in self._feeds)

    def run(self, seconds: float, share_of_rate: float = 1) -> None:
        """Runs for this long. Events that fall due while this process does not run are skipped."""
        last = time.monotonic()
        end = last + seconds
        while last < end:
            time.sleep(TICK_S)
            now = time.monotonic()
            count = round(min(now - last, 10 * TICK_S) * self._opens_per_s * share_of_rate)
            last = now
            for feed in self._feeds:
                feed.advance(count, int(self.kept))

    def ramp(self, kept: int) -> None:
        """Raises the open connections of each host to `kept`, at a lower rate of opens.

        At the full rate, the agents of all hosts leave no CPU time for their tables to grow.
        """
        while self.kept < kept:
            self.kept = min(kept, self.kept * RAMP_PER_S, self.kept + self._opens_per_s * RAMP_RATE)
            self.run(1, RAMP_RATE)


def injected_events(effort: Effort) -> dict[str, Any]:
    """Measures a POP whose agents get the events of more sockets than this machine can open."""
    with Box(hosts=effort.hosts, clients=0, proxy="none") as box, ExitStack() as stack:
        box.start_agents(settings=DEFAULTS)
        base_mib = _resident_mib(box)
        feeds = [stack.enter_context(closing(EventFeed(host))) for host in box.host_ids]
        load = Load(feeds, effort.opens_per_s)
        load.run(1)
        costs = [measure(box, lambda: load.run(effort.baseline_s), load.opened)]
        for feed in feeds:
            feed.let_servers_close()
        load.ramp(effort.sessions // effort.hosts)
        load.run(effort.baseline_s)
        costs.append(measure(box, lambda: load.run(effort.steady_s), load.opened))
        return _row("injected events", box, costs, effort.sessions, base_mib)


def run(_seed: int, effort: Effort | None = None) -> list[dict[str, Any]]:
    """Returns a row for real sockets, and one for injected events."""
    return [measure(effort or Effort()) for measure in (real_sockets, injected_events)]
