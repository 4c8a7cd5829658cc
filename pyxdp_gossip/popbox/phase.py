# SPDX-License-Identifier: BSD-2-Clause
"""Runs one phase of the demo: the POP without agents, or with them.

Both phases run the same three steps: the proxies are restarted, the next hops change, and a host is
killed. Each step opens new connections, because without agents hardly any survives the changes.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass, replace
from typing import Any

from pyxdp_gossip.popbox import names, stream
from pyxdp_gossip.popbox.agents import Settings
from pyxdp_gossip.popbox.box import Box
from pyxdp_gossip.popbox.changes import ChangeSource
from pyxdp_gossip.popbox.crowd import Crowd, Tally
from pyxdp_gossip.popbox.failures import BoxError
from pyxdp_gossip.popbox.http3 import crowd as http3
from pyxdp_gossip.popbox.observer import Observed
from pyxdp_gossip.popbox.proxy import ProxyKind

HOSTS_MIN = 3
"""The fewest hosts in the demo. One host is killed, and two next hops must remain."""
HOSTS_MAX = 16
CONNECTIONS_MAX = 4000
"""The most client connections. One Python process holds all of them, and with more connections that
process would be the bottleneck."""
CHANGES_MAX = 200
SETTLE_S = 0.5
CHANGE_INTERVAL_S = 1.0
"""The pause after each change. Each connection sends about five small requests in this time, so it
is exposed to every change."""
POLL_S = 0.1
HTTP3_CONNECTIONS = 60
"""The number of HTTP/3 connections. It is small because both their clients and their servers run in
Python, so more connections would take CPU time from the other clients."""
HTTP3_STALL_S = 4.0
"""An HTTP/3 connection is broken after this long without a response. By then QUIC has retransmitted
the request five times, and a user would have given up."""
WITHDRAW_AFTER_S = 0.3
"""How long the router keeps sending to a dead host. The delay models the time that BGP with BFD
takes to withdraw the host's route."""
CONNECTIONS_WHILE_STOPPED = 100
"""The number of new connections that clients attempt during each stop of a proxy: half a second."""
FIRST_PORT = 20_000
"""The first source port of the clients in the step that kills a host.

Fixed ports give the killed host the same connections in both phases. The ports are below the
kernel's ephemeral range, so they do not collide with those of the previous step's clients.
"""


@dataclass(frozen=True, slots=True)
class DemoOptions:
    """The demo's options. The constants of this module limit their values."""

    hosts: int = 4
    connections: int = 400
    changes: int = 8
    seed: int = 1
    proxy: ProxyKind = "nginx"
    ipv6: bool = False
    plane: str = "xsk"
    bgp: bool = False

    @property
    def steps(self) -> int:
        """The number of disruptions in a phase: next-hop changes, or reboots with `bgp`."""
        return self.hosts if self.bgp else self.changes

    def check(self) -> None:
        """Raises BoxError if a number is outside its limits."""
        for name, low, high in (
            ("hosts", HOSTS_MIN, HOSTS_MAX),
            ("connections", 1, CONNECTIONS_MAX),
            ("changes", 1, CHANGES_MAX),
        ):
            value = getattr(self, name)
            if not low <= value <= high:
                raise BoxError(f"--{name} {value}: the value must be from {low} to {high}")


@dataclass(frozen=True, slots=True)
class Http3Tally:
    """Counts of HTTP/3 connections, with the same meanings as in `PhaseResult`."""

    connections: int
    broken: int
    broken_owner_died: int
    broken_by_withdrawal: int = 0


@dataclass(frozen=True, slots=True)
class PhaseResult:
    """The results of one phase, as counted by the clients, the router and the agents.

    Attributes:
        clients: `broken` counts the connections that the changes broke, and `broken_owner_died`
            those of the killed host.
        http3: The counts for HTTP/3, or None if HTTP/3 was not tested.
        broken_by_withdrawal: The other hosts' connections that broke when the router withdrew the
            killed host.
        restarts: The new connections while each proxy was stopped and started in turn, or None.
    """

    clients: Tally
    observed: Observed
    strays_forwarded: int = 0
    flooded: int = 0
    mode: str = ""
    victim: int | None = None
    kept: int = 0
    http3: Http3Tally | None = None
    broken_by_withdrawal: int = 0
    restarts: stream.Counts | None = None

    def as_json(self) -> dict[str, Any]:
        result: dict[str, Any] = {
            "broken": self.clients.broken,
            "misdelivered": self.observed.misdelivered,
            "orphans_answered": self.observed.orphans_answered,
            "resets": self.observed.resets,
            "wrong_bytes": self.clients.wrong_bytes,
            "requests": self.clients.requests,
            "bytes": self.clients.bytes,
            "reasons": self.clients.reasons,
            "killed_host": self.victim,
            "broken_owner_died": self.clients.broken_owner_died,
            "broken_by_withdrawal": self.broken_by_withdrawal,
        }
        if self.mode:
            result["strays_forwarded"] = self.strays_forwarded
            result["flooded"] = self.flooded
            result["mode"] = self.mode
            result["connections_kept"] = self.kept
        if self.http3:
            result["http3"] = asdict(self.http3)
        if self.restarts:
            result["proxy_restarts"] = {
                "connections": self.restarts.opened,
                "failed": self.restarts.failed,
                "reasons": self.restarts.failures,
            }
        return result


class _Counters:
    """Sums the agents' counters, including those of a host that is about to be killed."""

    def __init__(self) -> None:
        self.strays = 0
        self.flooded = 0
        self.kept = 0
        self.modes: set[str] = set()

    def add(self, stats: dict[str, Any]) -> None:
        self.strays += int(stats["dataplane"].get("stray_forwarded", 0))
        self.flooded += int(stats["dataplane"].get("miss_flooded", 0))
        self.kept += sum(service["connections_kept"] for service in stats["services"].values())
        self.modes.add(str(stats["mode"]))


class Phase:
    """One phase of the demo. Each phase has its own box, so no socket carries over between phases.

    Args:
        step: A callback that receives a description of each completed step.
    """

    requests_each = 0
    """The number of requests after which a connection is replaced, or 0 to never replace it."""
    tries_http3 = True
    kills_a_host = True
    restarts_proxies = True

    def __init__(
        self, options: DemoOptions, with_gossip: bool, step: Callable[[str], None]
    ) -> None:
        self._options = options
        self._with_gossip = with_gossip
        self._name = "with pyxdp-gossip" if with_gossip else "without"
        self._step = step
        self._source = ChangeSource(range(1, options.hosts + 1), options.seed)
        self._counters = _Counters()
        self._has_http3 = self.tries_http3 and http3.is_installed()

    def run(self) -> PhaseResult:
        options = self._options
        with Box(options.hosts, 1, options.proxy, options.ipv6, seed=options.seed) as box:
            self._start(box)
            if self._has_http3:
                http3.start_servers(box)
            self._step(f"{self._name}: {options.hosts} hosts up")
            restarts = self._play_restarts(box) if self.restarts_proxies else None
            before = box.observed()
            result = self._play_changes(box)
            if self.kills_a_host:
                result = self._play_kill(box, result)
            if self._with_gossip:
                for host in box.live_hosts():
                    self._counters.add(box.agent_stats(host))
        counters = self._counters
        return replace(
            result,
            observed=result.observed - before,
            restarts=restarts,
            strays_forwarded=counters.strays,
            flooded=counters.flooded,
            mode=", ".join(sorted(counters.modes)),
            kept=counters.kept,
        )

    def _play_changes(self, box: Box) -> PhaseResult:
        options = self._options
        with (
            self._http3_clients(box) as http3_clients,
            Crowd(box, options.connections, options.seed, self.requests_each) as crowd,
        ):
            crowd.wait_ready()
            self._step(f"{self._name}: {options.connections} connections open")
            self._wait(crowd, SETTLE_S)
            for number in range(options.steps):
                self._change(box, crowd, number)
            clients = crowd.finish()
            found = http3_clients.finish() if http3_clients else None
        self._step(f"{self._name}: {clients.broken} broken")
        http3_counts = Http3Tally(found.connections, found.broken, 0) if found else None
        return PhaseResult(clients, box.observed(), http3=http3_counts)

    def _play_kill(self, box: Box, so_far: PhaseResult) -> PhaseResult:
        """Opens new connections to all hosts, kills one host, and adds the outcome to `so_far`."""
        options = self._options
        source = ChangeSource(box.host_ids, options.seed)
        victim = source.draw_victim()
        box.set_next_hops(box.host_ids)
        with (
            self._http3_clients(box, FIRST_PORT) as http3_clients,
            Crowd(box, options.connections, options.seed, first_port=FIRST_PORT) as crowd,
        ):
            crowd.wait_ready()
            self._wait(crowd, SETTLE_S)
            if self._with_gossip:
                self._counters.add(box.agent_stats(victim))
            box.kill_host(victim)
            crowd.host_died(victim)
            self._wait(crowd, WITHDRAW_AFTER_S)
            box.set_next_hops(source.withdraw(victim).hosts)
            self._wait(crowd, CHANGE_INTERVAL_S)
            counts = crowd.finish()
            found = http3_clients.finish() if http3_clients else None
        self._step(
            f"{self._name}: host {victim} killed with {counts.broken_owner_died} connections, "
            f"{counts.broken} others broken"
        )
        clients = replace(
            so_far.clients,
            broken_owner_died=counts.broken_owner_died,
            wrong_bytes=so_far.clients.wrong_bytes + counts.wrong_bytes,
            requests=so_far.clients.requests + counts.requests,
            bytes=so_far.clients.bytes + counts.bytes,
        )
        http3_counts = so_far.http3
        if found and http3_counts:
            died = found.broken_of.get(str(victim), 0)
            http3_counts = replace(
                http3_counts, broken_owner_died=died, broken_by_withdrawal=found.broken - died
            )
        return PhaseResult(
            clients,
            box.observed(),
            victim=victim,
            http3=http3_counts,
            broken_by_withdrawal=counts.broken,
        )

    def _play_restarts(self, box: Box) -> stream.Counts:
        """Stops and starts each proxy in turn, while clients keep opening connections."""
        with stream.Stream(box, stream.Plan(box.vip, box.port)) as clients:
            for host in box.live_hosts():
                box.stop_proxy(host)
                clients.wait_opened(CONNECTIONS_WHILE_STOPPED)
                box.start_proxy(host)
                clients.wait_opened(CONNECTIONS_WHILE_STOPPED)
            counts = clients.finish()
        self._step(f"{self._name}: proxies restarted, {counts.failed} new connections failed")
        return counts

    @property
    def _settings(self) -> Settings:
        """The agents' configuration overrides."""
        services = [(names.VIP_PORT, "tcp")] + [(http3.PORT, "udp")] * self._has_http3
        return {
            "dataplane": {"plane": self._options.plane, "hand_off": True},
            "service": [
                {"vip": vip, "port": port, "protocol": protocol}
                for port, protocol in services
                for vip in (names.VIP4, names.VIP6)
            ],
        }

    @contextmanager
    def _http3_clients(self, box: Box, first_port: int = 0) -> Iterator[http3.Http3Crowd | None]:
        """Yields HTTP/3 clients whose connections are open, or None if HTTP/3 is not tested."""
        if not self._has_http3:
            yield None
            return
        plan = http3.Plan(
            box.vip,
            connections=HTTP3_CONNECTIONS,
            seed=self._options.seed,
            interval_s=CHANGE_INTERVAL_S,
            stall_s=HTTP3_STALL_S,
            first_port=first_port,
        )
        with http3.Http3Crowd(box, plan) as clients:
            clients.wait_ready()
            yield clients

    def _start(self, box: Box) -> None:
        if self._with_gossip:
            box.start_agents(settings=self._settings)

    def _change(self, box: Box, crowd: Crowd, number: int) -> None:
        change = self._source.draw()
        box.set_next_hops(change.hosts, change.kind)
        self._wait(crowd, CHANGE_INTERVAL_S)
        hops = ", ".join(map(str, change.hosts))
        self._step(
            f"{self._name}: {change.what} ({change.kind}: {hops}), {crowd.broken_so_far()} broken"
        )

    @staticmethod
    def _wait(crowd: Crowd, seconds: float) -> None:
        """Sleeps for `seconds`, and meanwhile polls the clients' progress events."""
        deadline = time.monotonic() + seconds
        while (left := deadline - time.monotonic()) > 0:
            crowd.broken_so_far()
            time.sleep(min(POLL_S, left))
