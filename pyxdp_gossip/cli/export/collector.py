# SPDX-License-Identifier: BSD-2-Clause
"""Converts the pinned counters and the agent's status to Prometheus metrics."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from statistics import median
from typing import Any, Final

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from pyxdp_gossip.dataplane.maps.outcomes import Outcomes
from pyxdp_gossip.errors import GossipError
from pyxdp_gossip.forward.stats import VERDICTS, Statistics
from pyxdp_gossip.gossip.events import MemberState
from pyxdp_gossip.session import Service

PREFIX: Final = "pyxdp_gossip"


class HostCollector(Collector):
    """Collects the metrics of one host.

    Args:
        version: The version of this package.
        counters: Returns the data path's counters, or raises GossipError if there are none.
        outcomes: Returns the connection outcomes of each service, or raises GossipError if they
            cannot be read.
        status: Returns the data of `pyxdp-gossip status --json`, or raises GossipError if no agent
            replies.
    """

    def __init__(
        self,
        version: str,
        counters: Callable[[], Statistics],
        outcomes: Callable[[], Mapping[Service, Outcomes]],
        status: Callable[[], Mapping[str, Any]],
    ) -> None:
        self._version = version
        self._counters = counters
        self._outcomes = outcomes
        self._status = status

    def collect(self) -> Iterator[Metric]:
        """Yields all metrics for one scrape."""
        info = GaugeMetricFamily(
            f"{PREFIX}_build_info", "Version of the exporter.", labels=["version"]
        )
        info.add_metric([self._version], 1)
        yield info
        try:
            yield from _counter_metrics(self._counters())
            yield from _outcome_metrics(self._outcomes())
        except GossipError:
            yield _gauge("attached", "Whether the XDP program's counters can be read.", 0)
        else:
            yield _gauge("attached", "Whether the XDP program's counters can be read.", 1)
        try:
            status = self._status()
        except GossipError:
            yield _gauge("agent_up", "Whether the agent responds.", 0)
        else:
            yield _gauge("agent_up", "Whether the agent responds.", 1)
            yield from _status_metrics(status)


def _gauge(name: str, text: str, value: float) -> Metric:
    return GaugeMetricFamily(f"{PREFIX}_{name}", text, value=value)


def _counter_metrics(counters: Statistics) -> Iterator[Metric]:
    frames = CounterMetricFamily(
        f"{PREFIX}_frames", "Received frames, by verdict (the label `ending`) and action.",
        labels=["ending", "action"],
    )  # fmt: skip
    events = CounterMetricFamily(
        f"{PREFIX}_events", "Other events of the data path.", labels=["event"]
    )
    for name, count in counters.items():
        if name in VERDICTS:
            frames.add_metric([name, VERDICTS[name]], count)
        else:
            events.add_metric([name], count)
    yield frames
    yield events
    yield from _service_metrics(counters)


def _service_metrics(counters: Statistics) -> Iterator[Metric]:
    labels = ["service"]
    strays = CounterMetricFamily(
        f"{PREFIX}_service_strays",
        "Received packets whose session belongs to another host.",
        labels=labels,
    )
    misses = CounterMetricFamily(
        f"{PREFIX}_service_misses",
        "Received packets that match neither the session table nor a local socket.",
        labels=labels,
    )
    forwards = GaugeMetricFamily(
        f"{PREFIX}_service_forwards",
        "1 if the service's stray packets are forwarded, 0 if they are only counted.",
        labels=labels,
    )
    for service, counts in counters.services.items():
        strays.add_metric([str(service)], counts.strays)
        misses.add_metric([str(service)], counts.misses)
        forwards.add_metric([str(service)], service.forward != "observe")
    yield from (strays, misses, forwards)


def _outcome_metrics(outcomes: Mapping[Service, Outcomes]) -> Iterator[Metric]:
    kept = CounterMetricFamily(
        f"{PREFIX}_connections_kept",
        "Local connections that were kept alive by forwarding.",
        labels=["service"],
    )
    resets = CounterMetricFamily(
        f"{PREFIX}_vip_resets", "TCP resets that this host sent to clients.", labels=["service"]
    )
    handed_off = CounterMetricFamily(
        f"{PREFIX}_connections_handed_off",
        "Connections that this host has handed off, and that opened on their taker.",
        labels=["service"],
    )
    taken = CounterMetricFamily(
        f"{PREFIX}_connections_taken",
        "Connections that were established here after another host handed them off.",
        labels=["service"],
    )
    for service, found in outcomes.items():
        kept.add_metric([str(service)], found.connections_kept)
        resets.add_metric([str(service)], found.vip_resets)
        handed_off.add_metric([str(service)], found.connections_handed_off)
        taken.add_metric([str(service)], found.connections_taken)
    yield from (kept, resets, handed_off, taken)


def _status_metrics(status: Mapping[str, Any]) -> Iterator[Metric]:
    """Yields the metrics that come from the agent's status."""
    yield _gauge("ready", "Whether the host is ready to attract traffic.", status["ready"])
    yield _gauge("draining", "Whether the host is draining.", status["draining"])
    yield _gauge("sessions", "Open sessions of this host.", status["sessions"])
    text = "Clients with UDP sessions on this host. They are included in `sessions`."
    yield _gauge("clients_udp", text, status.get("clients_udp", 0))
    capacity = GaugeMetricFamily(
        f"{PREFIX}_sessions_max",
        "Capacity of the session table, which holds the sessions of all hosts.",
        labels=["family"],
    )
    for family, limit in status.get("sessions_max", {}).items():
        capacity.add_metric([family], limit)
    yield capacity
    if "config_stale" in status:  # A program that embeds a Node may have no configuration file.
        text = "Whether the configuration file differs from the configuration in effect."
        yield _gauge("config_stale", text, status["config_stale"])
    text = "Used fraction of the rate limit for packets sent to all hosts."
    yield _gauge("budget_used_ratio", text, status["budget"])
    table = GaugeMetricFamily(
        f"{PREFIX}_table_used_ratio", "Fraction of the session table in use.", labels=["family"]
    )
    for family, share in status["table"].items():
        table.add_metric([family], share)
    yield table
    states = Counter(member["state"] for member in status["members"])
    members = GaugeMetricFamily(
        f"{PREFIX}_members", "Number of other hosts, by state.", labels=["state"]
    )
    for state in MemberState:
        members.add_metric([state.value], states[state.value])
    yield members
    waiting = GaugeMetricFamily(
        f"{PREFIX}_clients_waiting",
        "Clients whose host is dead or unreachable, and that have not been reset yet. Zero values "
        "are omitted.",
        labels=["peer"],
    )
    for member in status["members"]:
        if member.get("waiting"):
            waiting.add_metric([str(member["host"])], member["waiting"])
    yield waiting
    clocks = [one["clock_ms"] for one in status["members"] if one.get("clock_ms") is not None]
    if clocks:
        text = "How far this host's clock is ahead of the median of the others."
        yield _gauge("clock_offset_seconds", text, -median(clocks) / 1000)
    problems = GaugeMetricFamily(
        f"{PREFIX}_problem",
        "Problems of this host, as `pyxdp-gossip status` shows them.",
        labels=["code"],
    )
    for problem in status["problems"]:
        problems.add_metric([problem["code"]], 1)
    yield problems
