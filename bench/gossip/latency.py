# SPDX-License-Identifier: BSD-2-Clause
"""Measures the delay from accept() until all other hosts have a session, with and without loss."""

from __future__ import annotations

import time
from typing import Final

from bench.gossip.figures import SHARES, Effort, Row, percentiles, quantile, row
from bench.gossip.opener import NS_PER_MS, Opener
from bench.gossip.pop import POLL_S, GossipPop, pop_of
from bench.gossip.watch import Propagation, TableMonitor

# The maximum number of connections that one opener keeps open. The opener holds both ends, so each
# connection needs two file descriptors, and a process may have 20,000.
OPEN_CONNECTIONS_MAX: Final = 8000
# The number of new sessions per second whose propagation is timed. Monitoring this many takes a
# tenth of a core.
SAMPLED_PER_S: Final = 1000
POLL_PAUSE_S: Final = 0.0002
LATENCY_TARGET: Final = "max <= 220 ms: two heartbeats and a turn"
HOW: Final = (
    "latency, loss: real connections to a real listener, over the host's loopback; the time before "
    "accept() until find_burst() hits in the pinned table of the last other host, seen by a "
    "process that looks every poll_p50 ms; host_*: of any other host; window_p99: the median over "
    "100 ms windows of a window's p99, which a machine that stands still now and then does not "
    "change. All agents share this machine's cores with the watcher and the opener, which comes "
    "first (SCHED_FIFO): opener_late_p99 ms is the machine's own delay, and slowed_p999 the "
    "slowdown of a fixed calculation."
)
WINDOW_NS: Final = 100_000_000
SLOWER: Final = 10
# The longest wait for missing sessions to arrive after the packet loss has ended. It is long
# because on a loaded machine the agents must first work off their backlog.
MISSING_WAIT_S: Final = 30.0
HEAVY_LOSS_PERCENT: Final = 30
LIGHT_LOSS_PERCENT: Final = 1


def measure_propagation(
    pop: GossipPop, openers: list[Opener], *, sampled_per_s: int, pause_s: float, rate: int
) -> Propagation:
    """Starts the openers, and monitors the tables until their sessions have propagated."""
    views = [pop.view(host) for host in pop.box.live_hosts()]
    monitor = TableMonitor(views, openers, max(1, rate // sampled_per_s), pause_s)
    for opener in openers:
        opener.start()
    return monitor.run()


def window_p99(seen: Propagation) -> float | None:
    """Computes the 99th percentile of the delays in each time window, and returns their median."""
    windows: dict[int, list[float]] = {}
    for begun, delay in zip(seen.begun, seen.last, strict=True):
        windows.setdefault(begun // WINDOW_NS, []).append(delay)
    worst = sorted(quantile(sorted(delays), dict(SHARES)["p99"]) for delays in windows.values())
    return round(quantile(worst, 0.5), 3) if worst else None


def machine_noise(openers: list[Opener]) -> Row:
    """Returns the machine's own noise during the run: scheduling delay and CPU slowdown."""
    late = [
        opener.lateness_ns(number) / NS_PER_MS
        for opener in openers
        for number in range(opener.count)
    ]
    took = [opener.arithmetic_ns(number) for opener in openers for number in range(opener.count)]
    usual = quantile(sorted(took), 0.5)
    slowed = percentiles([duration / usual for duration in took], 1)
    return {"opener_late_p99": percentiles(late)["p99"], "slowed_p999": slowed["p999"]}


def burst_row(pop: GossipPop, effort: Effort, hosts: list[int], slower: int, **labels: str) -> Row:
    """Measures the delays while `hosts` open connections at 1/`slower` of the full rate."""
    share = len(hosts) * slower
    count, rate = effort.opens // share, max(1, effort.opens_per_s // share)
    openers = [pop.opener(host, count, rate, OPEN_CONNECTIONS_MAX) for host in hosts]
    lost = events_lost(pop, hosts)
    seen = measure_propagation(
        pop, openers, sampled_per_s=SAMPLED_PER_S // len(hosts), pause_s=POLL_PAUSE_S, rate=rate
    )
    for opener in openers:
        opener.stop()
    figures = seen.row()
    return row(
        "latency", figures["p99"], "ms", LATENCY_TARGET, **labels, **figures,
        window_p99=window_p99(seen), **machine_noise(openers),
        asked_a_s=rate * len(hosts), opens_a_s=round(sum(opener.rate for opener in openers)),
        events_lost=events_lost(pop, hosts) - lost, hosts=effort.hosts, how=HOW,
    )  # fmt: skip


def events_lost(pop: GossipPop, hosts: list[int]) -> int:
    """Returns the number of socket events lost because an agent did not read its ring in time."""
    counted = (pop.box.agent_stats(host)["dataplane"] for host in hosts)
    return sum(counters["socket_events_lost"] for counters in counted)


def latency(effort: Effort, _seed: int) -> list[Row]:
    """Measures the delays with connections opened on one host, on all hosts, and at a low rate.

    The first two cases have the same total rate. In the third, one host has a tenth of that rate.
    """
    with pop_of(effort.hosts) as pop:
        all_hosts = list(pop.box.host_ids)
        return [
            burst_row(pop, effort, [1], 1),
            burst_row(pop, effort, all_hosts, 1, case="spread over all hosts"),
            burst_row(pop, effort, [1], SLOWER, case="a tenth of the opens"),
        ]


def still_missing(pop: GossipPop, opener: Opener) -> int:
    """Returns the number of open sessions that the other hosts lack, summed over those hosts."""
    open_now = range(max(0, opener.count - opener.keep), opener.count)
    keys = b"".join(opener.key(number) for number in open_now)
    return sum(
        owner != opener.host
        for host in pop.box.live_hosts()
        if host != opener.host
        for owner in pop.view(host).table.find_burst(keys)
    )


def lossy_row(pop: GossipPop, effort: Effort, percent: int) -> Row:
    """Measures the delays under packet loss, then counts the sessions that are still missing."""
    opener = pop.opener(1, effort.opens, effort.opens_per_s, OPEN_CONNECTIONS_MAX)
    pop.set_loss(percent)
    seen = measure_propagation(pop, [opener], sampled_per_s=SAMPLED_PER_S, pause_s=POLL_PAUSE_S,
                 rate=effort.opens_per_s)  # fmt: skip
    pop.set_loss(0)
    begin = time.monotonic()
    while (missing := still_missing(pop, opener)) and time.monotonic() - begin < MISSING_WAIT_S:
        time.sleep(POLL_S)
    healed_s = None if missing else round(time.monotonic() - begin, 3)
    opener.stop()
    figures = seen.row()
    # `unseen` counts the sessions that the monitor did not find in a table while they were open.
    unseen = figures.pop("missing")
    return row(
        "loss", figures["p999"], "ms", "nothing missing", percent=percent,
        **figures, window_p99=window_p99(seen), **machine_noise([opener]),
        missing=missing, unseen=unseen, healed_s=healed_s,
        asked_a_s=effort.opens_per_s, opens_a_s=round(opener.rate),
        events_lost=events_lost(pop, [1]), hosts=effort.hosts, how=HOW,
    )  # fmt: skip


def heavy_loss_row(pop: GossipPop, effort: Effort) -> Row:
    """Measures how many sessions are missing after a period of heavy loss, and for how long."""
    found = lossy_row(pop, effort, HEAVY_LOSS_PERCENT)
    value, target = found["missing"], "nothing missing after it ends"
    return {**found, "value": value, "unit": "sessions missing", "target": target, "case": "after"}


def loss(effort: Effort, _seed: int) -> list[Row]:
    """Measures constant light loss, and then a period of heavy loss in a new POP."""
    rows = []
    with pop_of(effort.hosts) as pop:
        rows.append(lossy_row(pop, effort, LIGHT_LOSS_PERCENT))
    with pop_of(effort.hosts) as pop:
        rows.append(heavy_loss_row(pop, effort))
    return rows
