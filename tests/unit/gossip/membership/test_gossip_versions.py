# SPDX-License-Identifier: BSD-2-Clause
"""Tests gossip with other versions of the wire format, and with earlier and later releases."""

from __future__ import annotations

from functools import partial

import pytest

from pyxdp_gossip.config.timing import Timing
from pyxdp_gossip.errors import PeerError
from pyxdp_gossip.event_records import EventKind
from pyxdp_gossip.gossip.events import IncompatibleHost, MemberState
from pyxdp_gossip.gossip.membership import version_mismatch
from pyxdp_gossip.gossip.sealing import Envelope
from pyxdp_gossip.gossip.wire.codec import encode_message, encode_section
from pyxdp_gossip.gossip.wire.header import DatagramType, decode_header
from pyxdp_gossip.gossip.wire.messages import Leaving
from tests.unit.gossip.scripted_pop import KEYS, WALL_OFFSET_NS, ScriptedHost, ScriptedPop, event

OPEN = EventKind.OPEN


def incompatible_hosts(host: ScriptedHost) -> list[tuple[int, str, str]]:
    return [
        (row.host, str(row.theirs), str(row.ours))
        for row in host.events
        if isinstance(row, IncompatibleHost)
    ]


def set_wire_version(monkeypatch: pytest.MonkeyPatch, host: ScriptedHost, version: int) -> None:
    monkeypatch.setattr(host.envelope, "seal", partial(host.envelope.seal, version=version))


def test_incompatible_host_is_refused_and_reported_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    pop = ScriptedPop()
    first = pop.start(1)
    pop.run(1500)
    pop.happens(first, event(OPEN, 1))
    second = pop.start(2)
    set_wire_version(monkeypatch, second, 2)
    pop.happens(second, event(OPEN, 2))
    pop.run(5000)
    assert incompatible_hosts(first) == [(2, "2..2", "1..1")]
    assert first.synced() == [False]
    assert first.core.counters.unknown_version > 30
    assert first.core.counters.incompatible_host == 1
    assert first.states(2) == []
    assert first.owner(2) is None
    text = str(next(row for row in first.events if isinstance(row, IncompatibleHost)))
    assert text.startswith(
        "host 2 at 10.8.0.2 cannot join: it uses gossip version 2..2, and this host uses "
        "version 1..1"
    )
    assert "\n" not in text


def test_only_a_bounded_number_of_incompatible_hosts_is_remembered(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(version_mismatch, "MEMBERS_MAX", 2)
    pop = ScriptedPop()
    (first,) = pop.start_all(1)
    for host in (2, 3, 4, 2):  # Host 2 restarts, and is reported again despite the limit.
        set_wire_version(monkeypatch, pop.start(host), 2)
        pop.run(200)
    assert [host for host, *_ in incompatible_hosts(first)] == [2, 3, 2]


def test_host_with_only_incompatible_peers_does_not_sync_as_if_alone(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    pop = ScriptedPop()
    set_wire_version(monkeypatch, pop.start(1), 2)
    pop.run(1500)
    second = pop.start(2)
    pop.run(5000)
    assert (second.synced(), incompatible_hosts(second)) == ([], [(1, "2..2", "1..1")])
    pop.run(6000)
    assert second.synced() == [True]  # the join ends with the state "partial"


def test_agent_restarted_with_an_incompatible_version_keeps_its_sessions(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    pop.happens(second, event(OPEN, 2))
    pop.run(20)
    set_wire_version(monkeypatch, pop.start(2, adopted=second), 3)
    pop.run(3000)
    assert first.states(2)[-1] is MemberState.SILENT
    assert first.owner(2) == 2
    assert incompatible_hosts(first) == [(2, "3..3", "1..1")]
    again = pop.start(2, adopted=pop.hosts["10.8.0.2"])
    pop.happens(again, event(OPEN, 2))
    pop.run(1000)
    assert first.states(2)[-1] is MemberState.ALIVE
    assert (first.owner(2), first.active()) == (2, {1, 2})


def test_only_authentic_datagrams_report_an_incompatible_host() -> None:
    pop = ScriptedPop()
    first, _second = pop.start_all(1, 2)
    genuine = Envelope(9, WALL_OFFSET_NS, 5, keys=KEYS)
    for _ in range(40):
        data = genuine.seal(DatagramType.LOG, b"", 2)
        forged = data[:-1] + bytes([data[-1] ^ 1])
        first.core.receive_datagram(forged, ("10.8.0.9", 7946), pop.now)
        pop.run(50)
    assert first.core.counters.bad_seal == 40
    assert incompatible_hosts(first) == []
    for _ in range(40):
        data = genuine.seal(DatagramType.LOG, b"", 2)
        first.core.receive_datagram(data, ("10.8.0.9", 7946), pop.now)
        pop.run(50)
    assert (first.core.counters.unknown_version, incompatible_hosts(first)) == (
        40,
        [(9, "2..2", "1..1")],
    )


def test_datagram_of_another_version_is_refused_entirely() -> None:
    sender, reader = (
        Envelope(9, WALL_OFFSET_NS, 5, keys=KEYS),
        Envelope(1, WALL_OFFSET_NS, 1, keys=KEYS),
    )
    for version in (2, 255):
        data = sender.seal(DatagramType.LOG, encode_message(Leaving()), version)
        with pytest.raises(PeerError, match="unknown_version"):
            reader.read(data)
    read = sender.seal(DatagramType.LOG, encode_message(Leaving()), 1)
    assert reader.read(read)[1] == [Leaving()]


def test_unknown_section_is_counted_and_skipped() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    later = encode_section(0x7E, b"of a later version") + encode_message(Leaving())
    pop.forge(second, DatagramType.LOG, later)
    pop.run(5)
    assert first.core.counters.unknown_section == 1
    assert first.states(2)[-1] is MemberState.LEFT


# ---- hosts that expect more frequent heartbeats ----


def heartbeat_count(pop: ScriptedPop, host: int) -> int:
    """Returns the number of LOG datagrams that the host sends in three idle seconds."""
    pop.recorded.clear()
    pop.run(3000)
    headers = map(decode_header, pop.recorded)
    return sum((header.sender, header.type) == (host, DatagramType.LOG) for header in headers)


def test_heartbeat_interval_follows_the_host_with_the_shortest_timeout() -> None:
    pop = ScriptedPop(Timing())
    first, second = pop.start_all(1, 2)
    pop.run(2000)
    assert heartbeat_count(pop, 1) == heartbeat_count(pop, 2) == 10
    # Host 3 suspects its peers after 250 ms without a heartbeat.
    third = pop.start(3, timing=Timing(heartbeat_ms=100))
    pop.run(2000)
    assert [heartbeat_count(pop, host) for host in (1, 2, 3)] == [30, 30, 30]
    # A host that was introduced by others is suspect until its first datagram arrives.
    for host in (1, 2):
        assert MemberState.SUSPECT not in third.states(host)[1:]
    third.runs = third.up = False
    pop.run(3000)
    assert first.states(3)[-1] is second.states(3)[-1] is MemberState.DEAD
    assert heartbeat_count(pop, 1) == 10


def test_host_that_announces_no_timeout_gets_ten_heartbeats_a_second() -> None:
    pop = ScriptedPop(Timing())
    first, second = pop.start_all(1, 2)
    heartbeat = second.core._parts.heartbeats.flush(pop.now)._replace(pause_ms=0)
    pop.forge(second, DatagramType.LOG, encode_message(heartbeat), first)
    # Host 2 sends no more gossip, but stays a member because its XDP program answers probes.
    second.runs = False
    assert heartbeat_count(pop, 1) == 30


# ---- rolling upgrades ----


class Upgrade:
    """Five hosts whose agents restart one after the other, while sessions open on all of them."""

    def __init__(self) -> None:
        self.pop = ScriptedPop()
        self.owners: dict[int, int] = {}
        for host in range(1, 6):
            self.pop.start(host)
        self.pop.run(1500)

    def host(self, number: int) -> ScriptedHost:
        return self.pop.hosts[f"10.8.0.{number}"]

    def pass_time(self, ms: int) -> None:
        """Runs the POP, and opens one session per millisecond, round-robin over the hosts."""
        for _ in range(ms):
            client = len(self.owners)
            number = client % 5 + 1
            self.owners[client] = number
            if self.host(number).runs:
                self.pop.happens(self.host(number), event(OPEN, client))
            self.pop.run(1)

    def restart(self, number: int) -> None:
        """Restarts an agent as an upgrade does: it is down for 200 ms, then rereads its sockets."""
        before = self.host(number)
        before.runs = False
        self.pass_time(200)
        after = self.pop.start(number, adopted=before)
        mine = [client for client, owner in self.owners.items() if owner == number]
        self.pop.happens(after, *(event(OPEN, client) for client in mine))
        self.pass_time(600)

    def check(self) -> None:
        """Checks that every table matches the sockets, without waiting for a digest repair."""
        self.pop.run(5)
        for number in range(1, 6):
            host = self.host(number)
            held = {client: host.owner(client) for client in self.owners}
            assert held == self.owners, number
            assert host.active() == {1, 2, 3, 4, 5}
            assert incompatible_hosts(host) == []


@pytest.mark.slow
def test_a_rolling_upgrade_loses_no_record() -> None:
    upgrade = Upgrade()
    for number in range(1, 6):
        upgrade.restart(number)
        upgrade.check()
    assert sum(upgrade.host(host).core.counters.batches_given_up for host in range(1, 6)) == 0
