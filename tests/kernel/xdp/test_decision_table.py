# SPDX-License-Identifier: BSD-2-Clause
"""Tests, with real sockets, each row of docs/internals/decision-table.md that needs a kernel."""

from __future__ import annotations

import contextlib
import itertools
import socket
from collections.abc import Callable, Iterator

import pytest
from scapy.layers.inet import TCP

from pyxdp_gossip.event_records import KernelView
from tests.golden.packets import encapsulated, ethernet, ip, udp
from tests.golden.tunnel import FLOOD_MARK, RELAY_MARK, flooded, reflooded, tunnelled
from tests.golden.world import (
    CLIENTS,
    FLOOD,
    OWN_HOST,
    PEER,
    PEER_WITHOUT_TEMPLATE,
    PORT,
    ROUTES,
    VIPS,
    State,
)
from tests.kernel import dataplane_fixture
from tests.kernel.dataplane_fixture import TCP_SLOTS, HostUnderTest, Pair
from tests.kernel.live_connection import FAMILIES, Connection, HalfOpen, listen, numbers, segment
from tests.kernel.xdp.socket_state_cases import (
    WINDOW,
    in_time_wait,
    test_half_open_socket_accepts_a_reset_only_with_the_next_seq,
    test_half_open_socket_refuses_any_other_acknowledgement,
    test_last_ack_of_the_handshake_is_known,
    test_retransmitted_last_fin_is_known_in_time_wait,
    test_time_wait_refuses_acks_of_unsent_data,
    test_time_wait_refuses_numbers_outside_its_window,
)
from tests.model.data_path import Entry
from tests.model.parser import parse

# test_locked_down.py also runs these tests.
__all__ = [
    "test_half_open_socket_accepts_a_reset_only_with_the_next_seq",
    "test_half_open_socket_refuses_any_other_acknowledgement",
    "test_last_ack_of_the_handshake_is_known",
    "test_retransmitted_last_fin_is_known_in_time_wait",
    "test_time_wait_refuses_acks_of_unsent_data",
    "test_time_wait_refuses_numbers_outside_its_window",
]

ACCEPTED_SYN_WINDOW = 4 << 20
EVENT_INTERVAL_S = 0.1  # RECENT_HOT_MS
MISSING_S = 0.3  # This is more than MISSING_TICKS in csrc/bpf/lib/open_sockets.h.

_ports = itertools.count(41000)

host = dataplane_fixture.frozen_host


def inner_of(frame: bytes) -> bytes:
    """Returns the IP packet in a frame."""
    return frame[14:]


# ---- a full socket ----


def test_ack_inside_the_window_is_known(host: HostUnderTest, live: Connection) -> None:
    end = numbers(live.server).write_seq
    assert host.knows(live.segment("A", ack=end))
    assert host.knows(live.segment("PA", ack=end - WINDOW))


def test_ack_older_than_the_window_is_refused(host: HostUnderTest, live: Connection) -> None:
    end = numbers(live.server).write_seq
    assert not host.knows(live.segment("A", ack=end - WINDOW - 1))
    assert not host.knows(live.segment("A", ack=end - 2**31))


def test_ack_of_unwritten_data_is_refused(host: HostUnderTest, live: Connection) -> None:
    end = numbers(live.server).write_seq
    assert not host.knows(live.segment("A", ack=end + 1))
    assert not host.knows(live.segment("FA", ack=end + 2**31 - 1))


def test_reset_without_acknowledgement_is_known(host: HostUnderTest, live: Connection) -> None:
    assert host.knows(live.segment("R", ack=0))
    assert not host.knows(live.segment("RA", ack=numbers(live.server).write_seq + 1))


def test_data_written_but_not_yet_sent_may_be_acknowledged(
    host: HostUnderTest, live: Connection
) -> None:
    before = numbers(live.server).write_seq
    live.server.setblocking(False)
    with contextlib.suppress(BlockingIOError):
        while live.server.send(bytes(65536)):
            pass
    end = numbers(live.server).write_seq
    assert (end - before) & 0xFFFFFFFF > 4 * 4096  # This is far more than the client's window.
    assert host.knows(live.segment("A", ack=end))
    assert not host.knows(live.segment("A", ack=end + 1))


def test_socket_in_close_wait_is_a_full_socket(host: HostUnderTest, live: Connection) -> None:
    live.client.shutdown(socket.SHUT_WR)
    live.wait_for_state("CLOSE-WAIT")
    real = numbers(live.server)
    assert host.knows(live.segment("A", seq=real.rcv_nxt, ack=real.write_seq))
    assert not host.knows(live.segment("A", seq=real.rcv_nxt, ack=real.write_seq + 1))


def test_another_client_port_is_not_known(host: HostUnderTest, live: Connection) -> None:
    real = numbers(live.server)
    frame = segment(live.family, live.client_port + 1, "A", real.rcv_nxt, real.write_seq)
    assert not host.knows(frame)


# ---- TIME_WAIT ----


def test_last_fin_of_a_connection_in_fin_wait_2_is_known(
    host: HostUnderTest, live: Connection
) -> None:
    real = numbers(live.server)
    live.server.close()
    live.wait_for_state("FIN-WAIT-2")
    sent, received = real.write_seq + 1, real.rcv_nxt  # The client has acknowledged the host's FIN.
    assert host.knows(live.segment("FA", seq=received, ack=sent))
    assert host.knows(live.segment("PA", seq=received, ack=sent))


def test_time_wait_gives_no_claim(host: HostUnderTest, live: Connection) -> None:
    snd_nxt, rcv_nxt = in_time_wait(live)
    host.packet_events()
    verdict = host.run(live.segment("FA", seq=rcv_nxt - 1, ack=snd_nxt))
    assert verdict.ending == "passed_known"
    assert host.packet_events() == []


# ---- half-open, listener, SYN cookie ----


def test_half_open_socket_gives_no_claim(host: HostUnderTest, half_open: HalfOpen) -> None:
    host.packet_events()
    verdict = host.run(half_open.segment("A", ack=half_open.host_isn + 1))
    assert verdict.ending == "passed_known"
    assert host.packet_events() == []


def test_listener_alone_makes_no_segment_known(
    host: HostUnderTest, pair: Pair, family: int
) -> None:
    with pair[0].run(listen, family):
        port = next(_ports)
        for flags in ("A", "PA", "FA", "RA", "R", "SA"):
            frame = segment(family, port, flags, 1, 1)
            assert not host.knows(frame), flags
            assert host.run(frame).ending == "miss_flooded"


@pytest.fixture
def cookie(host: HostUnderTest, pair: Pair, family: int) -> Iterator[HalfOpen]:
    """Yields a handshake that has no socket, because it was answered with a SYN cookie.

    The XDP program has seen its SYN.
    """
    pair[0].exec("sysctl -qw net.ipv4.tcp_syncookies=2")
    handshake = HalfOpen(pair, family, next(_ports))
    host.remembers_syns = True
    assert host.run(handshake.segment("S", seq=handshake.CLIENT_ISN, ack=0)).ending == "passed_syn"
    yield handshake
    host.remembers_syns = False
    handshake.close()
    pair[0].exec("sysctl -qw net.ipv4.tcp_syncookies=0")


def test_connection_with_an_accepted_syn_is_known_without_a_socket(
    host: HostUnderTest, cookie: HalfOpen
) -> None:
    frame = cookie.segment("A", ack=cookie.host_isn + 1)
    assert host.view(frame) is KernelView.TRANSIENT
    host.packet_events()
    assert host.run(frame).ending == "passed_known"
    assert host.packet_events() == []  # There is no claim, because the connection may never open.
    further = cookie.segment(
        "PA", seq=cookie.CLIENT_ISN + ACCEPTED_SYN_WINDOW, ack=cookie.host_isn + 1
    )
    assert host.run(further).ending == "passed_known"
    # The client retransmits the segment after a loss.
    assert host.run(frame).ending == "passed_known"


def test_accepted_syn_does_not_match_a_reused_port(host: HostUnderTest, cookie: HalfOpen) -> None:
    for distance in (ACCEPTED_SYN_WINDOW + 1, -ACCEPTED_SYN_WINDOW - 1, 2**31):
        frame = cookie.segment("A", seq=cookie.CLIENT_ISN + distance, ack=cookie.host_isn + 1)
        assert not host.knows(frame)
        assert host.run(frame).ending == "miss_flooded"


def test_another_hosts_claim_overrides_an_accepted_syn(
    host: HostUnderTest, cookie: HalfOpen, family: int
) -> None:
    frame = cookie.segment("A", ack=cookie.host_isn + 1)
    where = CLIENTS[family], cookie.client_port, TCP_SLOTS[family]
    host.put(*where, Entry(PEER))
    assert host.run(frame).ending == "stray_forwarded"
    # The peer's session is closed, and the client has reused its port on this host.
    host.put(*where, Entry(PEER, lingering=True))
    assert host.run(frame).ending == "passed_stale_entry"
    host.put(*where, Entry(PEER_WITHOUT_TEMPLATE))  # There is no path to this owner.
    assert host.run(frame).ending == "passed_stale_entry"
    host.remove(*where)


# ---- UDP ----


def datagram(family: int, client_port: int) -> bytes:
    """Returns a client's datagram to the VIP."""
    return bytes(ethernet() / ip(family) / udp(State.ABSENT, sport=client_port))


def test_connected_udp_socket_is_known_and_an_unconnected_one_is_not(
    host: HostUnderTest, pair: Pair, family: int
) -> None:
    with pair[0].run(socket.socket, FAMILIES[family], socket.SOCK_DGRAM) as server:
        port = next(_ports)
        assert not host.knows(datagram(family, port))
        server.bind((str(VIPS[family]), PORT))
        assert not host.knows(datagram(family, port))
        server.connect((str(CLIENTS[family]), port))
        assert host.knows(datagram(family, port))
        assert not host.knows(datagram(family, port + 1))


# ---- table against kernel ----


def test_segment_without_a_table_entry_is_passed_if_it_has_a_socket(
    host: HostUnderTest, live: Connection
) -> None:
    host.packet_events()
    frame = live.segment("A")
    assert host.run(frame).ending == "passed_known"
    assert host.packet_events() == [], "the sockops program has told of it"
    host.clock.advance(MISSING_S)
    assert host.run(frame).ending == "passed_known"
    (event,) = host.packet_events()
    assert (event.kind, event.port) == ("CLAIM", live.client_port)
    assert (event.client, event.slot) == (CLIENTS[live.family], TCP_SLOTS[live.family])


def test_segment_that_fits_no_socket_is_flooded_even_beside_a_live_one(
    host: HostUnderTest, live: Connection
) -> None:
    host.packet_events()
    frame = live.segment("A", ack=numbers(live.server).write_seq + 1)
    verdict = host.run(frame)
    assert verdict.ending == "miss_flooded"
    assert verdict.frame == encapsulated(frame, FLOOD, FLOOD_MARK)
    (event,) = host.packet_events()
    packet = TCP(frame[parse(frame).l4 :])
    assert (event.kind, event.seq, event.ack) == ("MISS", packet.seq, packet.ack)


@pytest.fixture
def entry(host: HostUnderTest, live: Connection) -> Iterator[Callable[[Entry], None]]:
    """Yields a function that sets the live connection's table entry, and removes it afterwards."""
    where = CLIENTS[live.family], live.client_port, TCP_SLOTS[live.family]
    yield lambda value: host.put(*where, value)
    host.remove(*where)


@pytest.fixture
def opened(host: HostUnderTest, live: Connection) -> Iterator[Connection]:
    """Yields a connection whose SYN the XDP program has seen."""
    host.remembers_syns = True
    assert host.run(live.segment("S", ack=0)).ending == "passed_syn"
    yield live
    host.remembers_syns = False


def test_stale_entry_does_not_steal_a_session_with_a_local_socket(
    host: HostUnderTest, opened: Connection, entry: Callable[[Entry], None]
) -> None:
    live = opened
    entry(Entry(PEER))
    host.packet_events()
    frame = live.segment("PA")
    verdict = host.run(frame)
    assert (verdict.ending, verdict.frame) == ("passed_stale_entry", frame)
    assert [event.kind for event in host.packet_events()] == ["CLAIM"]


def test_session_whose_syn_was_not_seen_recovers_after_one_flood(
    host: HostUnderTest, live: Connection, entry: Callable[[Entry], None]
) -> None:
    entry(Entry(PEER))
    host.remembers_syns = True
    try:
        frame = live.segment("PA")
        assert host.run(frame).ending == "stray_forwarded"
        assert host.run(flooded(frame[14:])).ending == "delivered_flood"
        assert host.run(frame).ending == "passed_stale_entry"
    finally:
        host.remembers_syns = False


def test_stray_is_forwarded_despite_a_stale_local_socket(
    host: HostUnderTest, opened: Connection, entry: Callable[[Entry], None]
) -> None:
    live = opened
    entry(Entry(PEER))
    frame = live.segment("A", ack=numbers(live.server).write_seq + 1)
    verdict = host.run(frame)
    assert verdict.ending == "stray_forwarded"
    assert verdict.frame == encapsulated(frame, ROUTES[PEER])


def test_syn_goes_to_its_owner_despite_a_local_socket(
    host: HostUnderTest, live: Connection, entry: Callable[[Entry], None]
) -> None:
    frame = live.segment("S", ack=0)
    assert host.run(frame).ending == "passed_syn"
    entry(Entry(PEER))
    assert host.run(frame).ending == "syn_forwarded"


@pytest.mark.parametrize("alive", [True, False], ids=["agent alive", "agent dead"])
def test_own_entry_counts_only_if_the_kernel_agrees(
    host: HostUnderTest, live: Connection, entry: Callable[[Entry], None], alive: bool
) -> None:
    entry(Entry(OWN_HOST))
    host.packet_events()
    try:
        host.set_agent(alive)
        assert host.run(live.segment("A")).ending == "passed_own"
        assert host.packet_events() == []  # There is nothing to claim.
        unknown = live.segment("A", ack=(numbers(live.server).write_seq + 2**30) % 2**32)
        assert host.run(unknown).ending == "miss_flooded"
    finally:
        host.set_agent(True)


def test_lingering_own_entry_counts_only_if_the_kernel_agrees(
    host: HostUnderTest, live: Connection, entry: Callable[[Entry], None]
) -> None:
    snd_nxt, rcv_nxt = in_time_wait(live)
    entry(Entry(OWN_HOST, lingering=True))
    last_fin = live.segment("FA", seq=rcv_nxt - 1, ack=snd_nxt)
    assert host.run(last_fin).ending == "passed_own"
    newer = live.segment("A", seq=rcv_nxt + 2**30, ack=snd_nxt - 2**30)
    assert host.run(newer).ending == "miss_flooded"


# ---- through the tunnel ----


def test_tunnelled_stray_is_delivered_if_it_has_a_socket(
    host: HostUnderTest, live: Connection
) -> None:
    frame = live.segment("PA")
    verdict = host.run(tunnelled(inner_of(frame)))
    assert verdict.ending == "delivered_stray"
    assert verdict.frame[14:] == frame[14:]
    assert verdict.frame[:6] == frame[:6]


def test_tunnelled_stray_without_a_socket_is_reported_and_flooded_once(
    host: HostUnderTest, family: int
) -> None:
    host.packet_events()
    port = next(_ports)
    inner = inner_of(segment(family, port, "A", 1, 1))
    verdict = host.run(tunnelled(inner))
    assert (verdict.ending, verdict.frame) == ("misdirected_flooded", reflooded(inner))
    (event,) = host.packet_events()
    assert (event.kind, event.host, event.port) == ("MISDIRECTED", PEER, port)
    assert host.run(tunnelled(inner, mark=1)).ending == "misdirected_dropped"


def test_tunnelled_stray_with_wrong_ack_is_flooded_but_not_reported(
    host: HostUnderTest, live: Connection
) -> None:
    host.packet_events()
    inner = inner_of(live.segment("A", ack=numbers(live.server).write_seq + 1))
    verdict = host.run(tunnelled(inner))
    assert (verdict.ending, verdict.frame) == ("misdirected_flooded", reflooded(inner))
    # With an event, a forged segment could delete the owner's entry.
    assert host.packet_events() == []


def test_only_a_session_without_a_socket_is_denied(
    host: HostUnderTest, live: Connection, family: int
) -> None:
    write_seq = numbers(live.server).write_seq
    assert host.view(live.segment("A", ack=write_seq)) is KernelView.FULL
    assert host.view(live.segment("A", ack=write_seq + 1)) is KernelView.UNCONFIRMED
    assert host.view(live.segment("R", ack=0)) is KernelView.TRANSIENT
    assert host.view(segment(family, next(_ports), "A", 1, 1)) is KernelView.ABSENT


def test_flood_with_a_local_socket_is_delivered_and_claimed(
    host: HostUnderTest, live: Connection
) -> None:
    host.packet_events()
    frame = live.segment("PA")
    verdict = host.run(flooded(inner_of(frame)))
    assert verdict.ending == "delivered_flood"
    assert verdict.frame[14:] == frame[14:]
    assert [event.kind for event in host.packet_events()] == ["CLAIM"]
    unicast_copy = tunnelled(inner_of(frame), mark=FLOOD_MARK)
    assert host.run(unicast_copy).ending == "delivered_flood"


def test_relay_is_delivered_if_it_has_a_socket_and_flooded_otherwise(
    host: HostUnderTest, live: Connection, family: int
) -> None:
    host.packet_events()
    known = inner_of(live.segment("PA"))
    assert host.run(tunnelled(known, mark=RELAY_MARK)).ending == "delivered_flood"
    assert [event.kind for event in host.packet_events()] == ["CLAIM"]
    inner = inner_of(segment(family, next(_ports), "A", 1, 1))
    verdict = host.run(tunnelled(inner, mark=RELAY_MARK))
    assert (verdict.ending, verdict.frame) == ("misdirected_flooded", reflooded(inner))
    assert host.packet_events() == []  # The sender did not consider this host the owner.


def test_flood_that_fits_no_socket_is_dropped(host: HostUnderTest, live: Connection) -> None:
    inner = inner_of(live.segment("A", ack=numbers(live.server).write_seq + 1))
    assert host.run(flooded(inner)).ending == "flood_unknown"


def test_flooded_udp_is_delivered_only_to_a_connected_socket(
    host: HostUnderTest, pair: Pair, family: int
) -> None:
    with pair[0].run(socket.socket, FAMILIES[family], socket.SOCK_DGRAM) as server:
        port = next(_ports)
        server.bind((str(VIPS[family]), PORT))
        inner = inner_of(datagram(family, port))
        assert host.run(flooded(inner)).ending == "flood_unknown"
        server.connect((str(CLIENTS[family]), port))
        assert host.run(flooded(inner)).ending == "delivered_flood"


def test_flood_is_delivered_on_the_host_that_accepted_its_syn(
    host: HostUnderTest, cookie: HalfOpen
) -> None:
    inner = inner_of(cookie.segment("A", ack=cookie.host_isn + 1))
    assert host.run(flooded(inner)).ending == "delivered_flood"


# ---- events ----


def test_events_of_one_flow_are_rate_limited(
    host: HostUnderTest, opened: Connection, entry: Callable[[Entry], None]
) -> None:
    entry(Entry(PEER))
    host.packet_events()
    frame = opened.segment("A")
    for pause_s, events in ((0, 1), (EVENT_INTERVAL_S - 0.001, 0), (0.001, 1)):
        host.clock.advance(pause_s)
        host.run_unchecked([frame] * 1000)
        assert len(host.packet_events()) == events
