# SPDX-License-Identifier: BSD-2-Clause
"""Tests how the XDP program handles the clients of a failed host.

Their packets are first flooded, then dropped for the grace period, and then passed to the local
stack, which resets the clients.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator
from contextlib import closing
from types import SimpleNamespace

import pytest
from scapy.packet import Raw

from pyxdp_gossip._native import HEARTBEAT_LIMIT_NS, HOLD, RESET, RESET_ON_RETRANSMIT
from pyxdp_gossip.agent.reset.resets import Resets
from pyxdp_gossip.event_records import EventKind, unpack_records
from pyxdp_gossip.gossip.events import MemberState
from tests.golden.packets import ethernet, ip, tcp
from tests.golden.tunnel import FLOOD_MARK, NO_AGENT_MARK, RETRANSMIT_MARK, flooded
from tests.golden.world import CLIENTS, PEER, State
from tests.kernel import dataplane_fixture
from tests.kernel.dataplane_fixture import TCP_SLOTS, HostUnderTest
from tests.kernel.peer_messages import fail_peer
from tests.model.data_path import Entry

CLAIM_DELAY_NS = 400_000_000  # From csrc/packet/reset_rules.h
GRACE_PERIOD_S = 1
# Linux's clock of initial sequence numbers advances by this much in a second.
LATER_SEQ = 16_000_000
EVENT_INTERVAL_S = 0.11  # RECENT_HOT_MS of csrc/bpf/lib/rate_limits.h

_ports = itertools.count(51_000)
Send = Callable[..., str]

host = dataplane_fixture.frozen_host


@pytest.fixture(params=[4, 6])
def send(host: HostUnderTest, request: pytest.FixtureRequest) -> Iterator[Send]:
    """Yields a function that sends a segment of a peer's session and returns its verdict."""
    family, port = request.param, next(_ports)
    before = host.plane.maps.config
    host.plane.maps.publish(before._replace(silence_s=GRACE_PERIOD_S))
    host.put(CLIENTS[family], port, TCP_SLOTS[family], Entry(PEER))
    host.clock.advance(1)  # What earlier tests have recorded is now in the past.
    heartbeat(host)
    host.packet_events()

    def sent(
        data: bytes = b"data",
        *,
        seq: int = 7,
        flags: str = "PA",
        is_known: bool = True,
        mark: int = 0,
    ) -> str:
        if not is_known:
            host.remove(CLIENTS[family], port, TCP_SLOTS[family])
        segment = tcp(State.ABSENT, flags, sport=port)
        segment.seq = seq
        packet = ip(family) / segment / Raw(data)
        return host.run(flooded(packet, mark=mark) if mark else bytes(ethernet() / packet)).ending

    host.remembers_misses = True
    yield sent
    host.remembers_misses = False
    host.plane.owners.regain(PEER)
    host.plane.maps.publish(before)


def heartbeat(host: HostUnderTest, after_ns: int = 0) -> None:
    """Sets the heartbeat, as if the agent had read all gossip up to now plus `after_ns`."""
    host.plane.maps.heartbeat(host.clock.now_ns + after_ns)


def test_client_is_flooded_during_the_grace_period_if_the_limit_for_new_flows_allows(
    host: HostUnderTest, send: Send
) -> None:
    fail_peer(host, HOLD)
    assert [send(), send()] == ["miss_flooded"] * 2
    heartbeat(host, CLAIM_DELAY_NS)
    assert send() == "miss_flooded"
    config = host.plane.maps.config
    once_a_second = (10**9, *config.rate_interval_ns[1:])
    host.plane.maps.publish(config._replace(rate_interval_ns=once_a_second, rate_burst_ns=0))
    assert "miss_waits" in (send(), send(), send())
    host.plane.maps.by_name["rate_limits"].update(bytes(4), bytes(8))
    assert [(event.kind, event.host) for event in host.packet_events()] == [("LOST_CLIENT", PEER)]


def test_flooded_client_is_passed_to_the_stack_after_the_grace_period(
    host: HostUnderTest, send: Send
) -> None:
    fail_peer(host, RESET)
    assert send() == "miss_flooded"
    assert host.plane.owners.waiting(PEER) == 1
    heartbeat(host, CLAIM_DELAY_NS)
    assert [send(b"", flags="A") for _ in range(3)] == ["passed_lost"] * 3
    assert host.plane.owners.waiting(PEER) == 0
    assert [event.kind for event in host.packet_events()] == ["LOST_CLIENT"]
    host.clock.advance(GRACE_PERIOD_S)
    # The client keeps sending if the reset was lost, or if a filter drops all resets.
    assert [send(), send()] == ["passed_lost"] * 2
    assert host.packet_events() == []


def test_another_hosts_flood_of_a_lost_session_is_left_to_that_host(
    host: HostUnderTest, send: Send
) -> None:
    fail_peer(host, HOLD)
    assert [send(mark=FLOOD_MARK) for _ in range(3)] == ["flood_unknown"] * 3
    assert host.packet_events() == []
    assert host.plane.owners.waiting(PEER) == 0


@pytest.mark.parametrize("mark", [RETRANSMIT_MARK, NO_AGENT_MARK])
def test_flood_of_a_host_without_an_agent_is_reported(
    host: HostUnderTest, send: Send, mark: int
) -> None:
    fail_peer(host, HOLD)
    assert send(mark=FLOOD_MARK | mark) == "flood_unknown"
    assert [event.kind for event in host.packet_events()] == ["RETRANSMIT_REMOTE"]


@pytest.mark.parametrize("policy", [0, HOLD])
def test_exiting_agent_leaves_held_clients_to_its_peers(
    host: HostUnderTest, send: Send, policy: int
) -> None:
    """Without held clients, the heartbeat stays valid for the next agent's start."""
    plane, now = host.plane, host.clock.now_ns
    fail_peer(host, policy)
    plane.maps.heartbeat(now)
    context = SimpleNamespace(dataplane=plane, services={}, config=plane.settings.config)
    with closing(host.namespace.run(Resets, context, 0)) as resets:
        resets.leave_to_peers({PEER: MemberState.DEAD}, now)
    heartbeat_ns = int.from_bytes(plane.maps.by_name["config"].lookup(bytes(4))[:8], "little")
    assert now - heartbeat_ns == (HEARTBEAT_LIMIT_NS if policy else 0)
    assert send() == "miss_flooded"
    assert "LOST_CLIENT" not in [event.kind for event in host.packet_events()]


def test_new_session_of_the_same_client_opens_locally(host: HostUnderTest, send: Send) -> None:
    fail_peer(host, HOLD)
    assert send(b"", flags="S") == "passed_syn"


def test_later_session_of_the_same_client_is_not_mistaken_for_the_lost_one(
    host: HostUnderTest, send: Send
) -> None:
    """The later session is on another host, whose claim has not arrived yet."""
    fail_peer(host, RESET)
    assert send() == "miss_flooded"
    heartbeat(host, CLAIM_DELAY_NS)
    assert send(seq=LATER_SEQ) == "miss_flooded"
    assert host.plane.owners.waiting(PEER) == 1
    heartbeat(host, 3 * CLAIM_DELAY_NS)
    assert send(seq=LATER_SEQ) == "passed_lost"
    assert host.plane.owners.waiting(PEER) == 0


def test_client_reset_is_not_passed_to_the_stack(host: HostUnderTest, send: Send) -> None:
    fail_peer(host, RESET)
    assert send(b"", flags="R") == "miss_waits"


def test_recovered_host_gets_its_strays_again(host: HostUnderTest, send: Send) -> None:
    fail_peer(host, RESET)
    assert send() == "miss_flooded"
    host.plane.owners.regain(PEER)
    assert send() == "stray_forwarded"


def test_second_failure_restarts_the_flooding(host: HostUnderTest, send: Send) -> None:
    """Between the two failures, the client may have opened another session with a live host."""
    host.plane.owners.set_fate(PEER, RESET, is_cut_off=True)
    send()
    host.plane.owners.set_fate(PEER, 0)
    fail_peer(host, RESET)
    heartbeat(host, CLAIM_DELAY_NS)
    assert send() == "miss_flooded"


def test_reset_on_retransmit_resets_only_a_client_that_retransmits(
    host: HostUnderTest, send: Send
) -> None:
    """A client whose packets are flooded may still be served by its owner."""
    fail_peer(host, RESET_ON_RETRANSMIT)
    assert send(seq=100) == "miss_flooded"
    heartbeat(host, GRACE_PERIOD_S * 10**9)
    assert send(b"", seq=104, flags="A") == "miss_flooded"
    heartbeat(host)
    assert send(seq=104) == "miss_flooded"  # The client makes progress.
    heartbeat(host, GRACE_PERIOD_S * 10**9)
    assert send(b"", seq=108, flags="A") == "miss_flooded"
    assert send(seq=104) == "passed_lost"


def test_first_data_after_an_ack_is_not_a_retransmission(host: HostUnderTest, send: Send) -> None:
    fail_peer(host, RESET_ON_RETRANSMIT)
    assert send(b"", seq=104, flags="A") == "miss_flooded"
    host.clock.advance(GRACE_PERIOD_S / 2)
    heartbeat(host)
    assert send(seq=104) == "miss_flooded"
    heartbeat(host, GRACE_PERIOD_S * 10**9)
    assert send(seq=104) == "passed_lost"


def test_lost_client_event_has_the_seq_of_the_data_to_retransmit(
    host: HostUnderTest, send: Send
) -> None:
    """The client's reply to a tickle has the sequence number that follows that data."""
    fail_peer(host, RESET_ON_RETRANSMIT)
    send(b"", seq=104, flags="A")
    for _ in range(3):
        send(seq=100)
    reported = unpack_records(bytes(host.plane.packet_events.read(9)))
    assert [event.seq for event in reported if event.kind == EventKind.LOST_CLIENT] == [104, 100]


@pytest.mark.parametrize(("data", "needs_agent"), [(b"data", 0), (b"", 1)])
def test_miss_event_shows_whether_only_the_agent_can_reset_its_client(
    host: HostUnderTest, send: Send, data: bytes, needs_agent: int
) -> None:
    send(data, flags="A", is_known=False)
    assert [(event.kind, event.host) for event in host.packet_events()] == [("MISS", needs_agent)]


def test_clients_of_an_unreachable_host_stay_flooded_in_the_grace_period(
    host: HostUnderTest, send: Send
) -> None:
    host.plane.owners.set_template(PEER, None)
    host.plane.owners.set_fate(PEER, HOLD, is_cut_off=True)
    for _ in range(2):
        assert send() == "miss_flooded"
        heartbeat(host, CLAIM_DELAY_NS)
    assert [event.kind for event in host.packet_events()] == ["LOST_CLIENT"]


@pytest.mark.parametrize(
    ("late_s", "events"), [(GRACE_PERIOD_S, ["LOST_CLIENT"]), (GRACE_PERIOD_S + 1.1, ["MISS"])]
)
def test_reset_policy_holds_until_a_late_agent_counts_as_dead(
    host: HostUnderTest, send: Send, late_s: float, events: list[str]
) -> None:
    fail_peer(host, RESET)
    heartbeat(host, -int(late_s * 10**9))
    assert send() == "miss_flooded"
    assert [event.kind for event in host.packet_events()] == events


def test_unknown_session_is_not_reset_while_tables_may_be_incomplete(
    host: HostUnderTest, send: Send
) -> None:
    host.set_agent(True)
    for pause_s in (GRACE_PERIOD_S / 2, GRACE_PERIOD_S, 0):
        assert send(seq=100, is_known=False) == "miss_flooded"
        host.clock.advance(pause_s)
    host.plane.maps.lost_clients.set_complete(host.clock.now_ns)
    assert send(b"", seq=100, flags="R") == "miss_flooded"
    assert send(b"\0", seq=100, flags="A") == "miss_flooded"
    host.packet_events()
    assert [send(seq=100) for _ in range(2)] == ["passed_unowned"] * 2
    assert host.packet_events() == []


def test_flood_that_the_loop_refuses_is_no_evidence_for_a_reset(
    host: HostUnderTest, send: Send
) -> None:
    host.set_backlog(quarters=4)
    try:
        assert send(is_known=False) == "miss_over_budget_new"
        host.plane.maps.lost_clients.set_complete(host.clock.now_ns)
        assert [send(), send()] == ["miss_flooded"] * 2
    finally:
        host.set_backlog(quarters=0)
    assert [send(), send()] == ["miss_flooded", "passed_unowned"]


def test_one_retransmission_is_enough_once_the_tables_are_complete(
    host: HostUnderTest, send: Send
) -> None:
    host.plane.maps.publish(host.plane.maps.config._replace(silence_s=60))
    lost_clients = host.plane.maps.lost_clients
    lost_clients.set_complete(host.clock.now_ns)
    host.clock.advance(0.001)  # The client's session may be newer than the tables.
    assert [send(seq=100, is_known=False) for _ in range(2)] == ["miss_flooded"] * 2
    lost_clients.set_complete(host.clock.now_ns)
    assert send(b"", seq=100, flags="A") == "miss_flooded"
    assert send(seq=100) == "passed_unowned"
    assert send(seq=104) == "miss_flooded"


@pytest.mark.parametrize(
    ("second", "after_s", "needs_reminder"),
    [(b"data", 0, False), (b"data", 1.1, True), (b"", 0, True)],
    ids=["retransmits soon", "has backed off", "only answers a reminder"],
)
def test_follow_up_is_needed_unless_the_client_will_retransmit_soon(
    host: HostUnderTest, send: Send, second: bytes, after_s: float, needs_reminder: bool
) -> None:
    lost_clients = host.plane.maps.lost_clients
    fail_peer(host, RESET)
    assert send() == "miss_flooded"
    (waits,) = unpack_records(bytes(host.plane.packet_events.read(1)))
    assert lost_clients.needs_follow_up(waits.family, waits.key)
    host.clock.advance(after_s)
    heartbeat(host, CLAIM_DELAY_NS)
    assert send(second, flags="A") == "passed_lost"
    assert lost_clients.needs_follow_up(waits.family, waits.key) is needs_reminder


@pytest.mark.parametrize(
    ("fate", "data", "ending", "is_quiet"),
    [
        (HOLD, b"", "miss_flooded", True),
        (HOLD, b"data", "miss_flooded", False),
        (RESET, b"", "passed_lost", False),
    ],
    ids=["acknowledges", "sends data", "is reset"],
)
def test_client_is_quiet_until_it_sends_data_or_is_reset(
    host: HostUnderTest, send: Send, fate: int, data: bytes, ending: str, is_quiet: bool
) -> None:
    lost_clients = host.plane.maps.lost_clients
    fail_peer(host, fate)
    assert send(b"", flags="A") == "miss_flooded"
    (waits,) = unpack_records(bytes(host.plane.packet_events.read(1)))
    assert lost_clients.is_quiet(waits.family, waits.key)
    host.set_agent(True)
    assert send(data, flags="A") == ending
    assert lost_clients.is_quiet(waits.family, waits.key) is is_quiet
    # After this, the program has no state for the client.
    lost_clients.cancel_reset(waits.family, waits.key)
    assert lost_clients.is_quiet(waits.family, waits.key)
    assert lost_clients.needs_follow_up(waits.family, waits.key)


def test_agent_is_notified_of_missed_data_and_its_retransmissions(
    host: HostUnderTest, send: Send
) -> None:
    host.plane.maps.publish(host.plane.maps.config._replace(silence_s=60))
    for seq in (100, 100, 100, 104):
        assert send(seq=seq, is_known=False) == "miss_flooded"
        host.clock.advance(EVENT_INTERVAL_S)
    reported = unpack_records(host.plane.packet_events.read(9))
    assert [event.seq for event in reported] == [100, 100, 100, 104]


def test_client_is_not_reset_if_the_agent_finds_its_session_elsewhere(
    host: HostUnderTest, send: Send
) -> None:
    """This happens if the table is full and the owner's reply to the client was lost."""
    assert send(seq=100, is_known=False) == "miss_flooded"
    host.plane.maps.lost_clients.set_complete(host.clock.now_ns)
    (lost_clients,) = unpack_records(bytes(host.plane.packet_events.read(1)))
    host.plane.maps.lost_clients.cancel_reset(lost_clients.family, lost_clients.key)
    assert send(seq=100) == "miss_flooded"


def test_client_whose_data_cannot_be_flooded_is_not_reset(host: HostUnderTest, send: Send) -> None:
    host.unset_flood()
    assert send(is_known=False) == "miss_no_flood"
    host.clock.advance(GRACE_PERIOD_S / 2)
    assert send() == "miss_no_flood"
    host.set_flood()
    assert send() == "miss_flooded"


def test_record_of_an_earlier_outage_does_not_count_in_a_later_one(host, send):
    owners, lost_clients = host.plane.owners, host.plane.maps.lost_clients
    owners.set_fate(PEER, HOLD, is_cut_off=True)
    assert send() == "miss_flooded"
    (client,) = unpack_records(host.plane.packet_events.read(9))
    assert not lost_clients.is_quiet(client.family, client.key, host.clock.now_ns)
    for _ in range(8):  # The count of failures wraps.
        host.clock.advance(60)
        owners.set_fate(PEER, 0)
        owners.set_fate(PEER, RESET, is_cut_off=True)
    assert lost_clients.is_quiet(client.family, client.key, host.clock.now_ns)
    heartbeat(host)
    assert send() == "miss_flooded"
    assert owners.waiting(PEER) == 1
