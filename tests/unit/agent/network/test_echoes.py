# SPDX-License-Identifier: BSD-2-Clause
"""Tests when missing echoes count as a fault of the peer, and when they do not."""

from __future__ import annotations

from pyxdp_gossip.agent.formats.control_messages import Echo
from pyxdp_gossip.agent.network.echoes import EXPIRY_NS, INTERVAL_NS, TRIES, Echoes
from pyxdp_gossip.event_records import EventKind, EventRecord
from pyxdp_gossip.gossip.paths import path_mtu


def record(kind: EventKind, host: int, echo: Echo) -> bytes:
    return EventRecord(kind, 4, echo, 0, host, 1600, 1600, bytes(16), 0).pack()


class Peers:
    """Hosts that send path probes, and that echo by the ways in `works`."""

    def __init__(self, hosts: range) -> None:
        self.works = {host: {Echo.BY_PROGRAM, Echo.BY_LOOP} for host in hosts}
        self.offer, self.has_path, self.now = Echo.OFFERED, True, 0
        self.requests: list[tuple[int, Echo, int]] = []
        self.echoes = Echoes(self._request)

    def _request(self, host: int, way: Echo, flow: int, _size: int) -> bool:
        self.requests.append((host, way, flow))
        return self.has_path

    def probe(self, rounds: int) -> set[str]:
        """Returns the problems after this many rounds of path probes."""
        for _ in range(rounds):
            self.now += path_mtu.INTERVAL_NS
            before = len(self.requests)
            for host in self.works:
                self.echoes.on_path_probes(record(EventKind.PATH, host, self.offer), self.now)
            for host, way, _ in self.requests[before:]:
                if way in self.works[host]:
                    self.echoes.on_echoes(record(EventKind.ECHO, host, way))
        return set(self.echoes.problems(self.now))


def test_one_broken_host_among_many_is_found_with_few_requests() -> None:
    peers = Peers(range(2, 12))
    peers.works[7] = {Echo.BY_PROGRAM}
    assert peers.probe(2000) == {"way_from_7"}
    healthy = [request for request in peers.requests if request[0] != 7]
    assert len(healthy) <= 2 * (peers.now // INTERVAL_NS + 1)
    assert len({flow for host, _, flow in peers.requests if host == 7}) == 1
    peers.works[7].add(Echo.BY_LOOP)
    assert peers.probe(1) == set()


def test_short_loss_is_not_reported() -> None:
    peers = Peers(range(2, 3))
    peers.works[2] = set()
    assert peers.probe(TRIES) == set()
    assert peers.probe(1) == {"way_from_2"}


def test_host_that_requests_cannot_reach_is_not_blamed() -> None:
    peers = Peers(range(2, 3))
    peers.works[2], peers.has_path = set(), False
    assert peers.probe(3 * TRIES) == set()


def test_earlier_release_gets_no_request_and_ends_its_test() -> None:
    peers = Peers(range(2, 3))
    peers.works[2] = set()
    assert peers.probe(2 * TRIES) == {"way_from_2"}
    peers.offer, peers.requests = Echo.NONE, []
    assert (peers.probe(2 * TRIES), peers.requests) == (set(), [])


def test_report_ends_when_the_host_sends_no_more_probes() -> None:
    peers = Peers(range(2, 3))
    peers.works[2] = set()
    assert peers.probe(2 * TRIES) == {"way_from_2"}
    assert peers.echoes.problems(peers.now + EXPIRY_NS) == {}
