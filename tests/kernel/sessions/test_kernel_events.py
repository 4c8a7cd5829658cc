# SPDX-License-Identifier: BSD-2-Clause
"""Tests the order in which the agent reads kernel events, and its resync after lost events."""

from __future__ import annotations

import itertools
import socket
import struct
import sys
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

import pytest

from pyxdp_gossip._native import LINGER, OwnershipLog
from pyxdp_gossip.agent.network.echoes import Echoes
from pyxdp_gossip.agent.network.probes import InboundPaths
from pyxdp_gossip.agent.packet_events import READS_MAX, PacketEvents
from pyxdp_gossip.agent.reset.follow_ups import FollowUps
from pyxdp_gossip.agent.sessions import resync as resync_module
from pyxdp_gossip.agent.sessions.close_poller import BATCHES_MAX, POLL_BATCH
from pyxdp_gossip.agent.sessions.event_reader import EVENTS_PER_READ
from pyxdp_gossip.agent.sessions.resync import INTERVAL_NS, STEP_NS
from pyxdp_gossip.agent.sessions.sessions import SessionSources
from pyxdp_gossip.agent.sessions.udp import UdpSessions
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.event_records import OPEN_KINDS, EventKind, KernelView
from pyxdp_gossip.forward.stats import NAMES
from pyxdp_gossip.gossip.events import IncomingEvent, Misdirected, Misses, SocketEvents
from pyxdp_gossip.linux.bpf.libbpf import possible_cpus
from pyxdp_gossip.session import Service
from pyxdp_gossip.units import NS_PER_S
from tests.golden.world import CLIENTS, OWN_HOST, PEER, PORT, VIPS
from tests.kernel.cases import IPV4_SUFFICES, IPV6_SUFFICES
from tests.kernel.dataplane_fixture import HostUnderTest, host_under_test, unpacked
from tests.kernel.fake_kernel import NOW, SERVICES, SLOTS, FakeKernel, record
from tests.kernel.live_connection import connected
from tests.model.data_path import Entry
from tests.waiting import wait_for

pytestmark = pytest.mark.needs()

Pair = tuple[Any, Any]
UDP_SLOT = 1
BY_SLOT = {slot: Service(*end, "tcp") for end, slot in SERVICES.items()}
BY_SLOT[UDP_SLOT] = Service(VIPS[4], PORT, "udp")
NO_DATAGRAMS = UdpSessions(None, {}, 0)  # type: ignore[arg-type] # It never reads a map.
ABORT = struct.pack("ii", 1, 0)  # With this SO_LINGER value, close() resets the connection.
_ports = itertools.count(43000)


def kinds_and_ports(events: list[IncomingEvent]) -> list[tuple[str, int]]:
    """Returns the (kind, client port) of all records, in the order that the core receives them."""
    return [(event.kind, event.port) for batch in events for event in unpacked(batch.records)]


# ---- with fake rings and sockets ----


@pytest.fixture
def kernel(monkeypatch: pytest.MonkeyPatch) -> FakeKernel:
    fake = FakeKernel()
    monkeypatch.setattr(resync_module.time, "monotonic_ns", fake.monotonic_ns)
    return fake


def reader_of(plane, log: OwnershipLog) -> SessionSources:
    echoes, inbound = Echoes(lambda *_: False), InboundPaths(lambda _: None)
    tickles = FollowUps(0)
    packets = PacketEvents(plane, tickles, echoes, inbound)
    return SessionSources(plane, log, BY_SLOT, NO_DATAGRAMS, tickles, packets)


def make_reader(kernel: Any) -> SessionSources:
    return reader_of(kernel, kernel.log)


@pytest.fixture
def sources(kernel: FakeKernel) -> SessionSources:
    return make_reader(kernel)


def read(sources: SessionSources) -> list[IncomingEvent]:
    return list(sources.events.read(NOW))


def resync(sources: SessionSources, kernel: FakeKernel) -> list[tuple[str, int]] | None:
    """Runs a resync and returns its events, or returns None if no resync was due."""
    reads = kernel.reads
    found = list(sources.resync_if_due(kernel.clock)) + read(sources)
    while sources.events.has_backlog:
        found += read(sources)
    return None if kernel.reads == reads else kinds_and_ports(found)


@pytest.mark.parametrize("ring", ["socket_events", "packet_events"])
def test_claim_and_close_between_two_reads_are_reported_in_order(
    sources: SessionSources, kernel: FakeKernel, ring: str
) -> None:
    """The packet and then the socket's close arrive just before one of the rings is read."""
    read_next = getattr(kernel, ring)

    def meanwhile() -> None:
        read_next.before_read = lambda: None
        kernel.packet_events.waiting.append(record(EventKind.CLAIM, 1))
        kernel.socket_events.waiting.append(record(EventKind.CLOSE, 1))

    read_next.before_read = meanwhile
    assert kinds_and_ports(read(sources) + read(sources)) == [("CLAIM", 1), ("CLOSE", 1)]


def test_packet_events_go_to_the_core_grouped_by_kind(
    sources: SessionSources, kernel: FakeKernel
) -> None:
    kinds = (EventKind.MISS, EventKind.CLAIM, EventKind.MISDIRECTED)
    kernel.packet_events.waiting = [
        record(kind, 10 * kind + number) for number in (1, 2) for kind in kinds
    ]
    assert read(sources) == [
        SocketEvents(record(EventKind.CLAIM, 41) + record(EventKind.CLAIM, 42)),
        Misses(record(EventKind.MISS, 51) + record(EventKind.MISS, 52)),
        Misdirected(record(EventKind.MISDIRECTED, 61) + record(EventKind.MISDIRECTED, 62)),
    ]


def test_iteration_reads_a_bounded_number_of_packet_events(
    sources: SessionSources, kernel: FakeKernel
) -> None:
    limit, rest = READS_MAX * EVENTS_PER_READ, 7
    kernel.packet_events.waiting = [record(EventKind.MISS, 1)] * (limit + rest)
    counts = [len(kinds_and_ports(read(sources))) for _ in range(3)]
    assert counts == [limit, rest, 0]


def test_close_that_sockops_does_not_report_is_found_by_polling(
    sources: SessionSources, kernel: FakeKernel
) -> None:
    kernel.sockets = [record(EventKind.OPEN, 1, host=1), record(EventKind.OPEN, 2)]
    assert kinds_and_ports([sources.initial_sockets(NOW)]) == [("OPEN", 1), ("OPEN", 2)]
    assert list(sources.resync_if_due(NOW)) == []
    kernel.view = KernelView.ABSENT
    assert kinds_and_ports(list(sources.resync_if_due(NOW))) == [("CLOSE", 1)]
    assert unpacked(kernel.counted)[0].port == 1


def test_polling_finds_thousands_of_closes_at_once(
    sources: SessionSources, kernel: FakeKernel
) -> None:
    ports = range(1, 1 + BATCHES_MAX * POLL_BATCH)
    kernel.sockets = [record(EventKind.OPEN, port, host=1) for port in ports]
    sources.initial_sockets(NOW)
    kernel.view = KernelView.ABSENT
    assert kinds_and_ports(list(sources.resync_if_due(NOW))) == [("CLOSE", port) for port in ports]


def test_session_claimed_only_from_packets_ends_with_its_socket(
    sources: SessionSources, kernel: FakeKernel
) -> None:
    kernel.packet_events.waiting = [record(EventKind.CLAIM, 1)]
    read(sources)
    assert list(sources.resync_if_due(NOW)) == []
    kernel.view = KernelView.ABSENT
    assert kinds_and_ports(list(sources.resync_if_due(NOW))) == [("CLOSE", 1)]
    assert list(sources.resync_if_due(NOW)) == []


def test_resync_works_without_an_interface(
    sources: SessionSources, kernel: FakeKernel, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(frame: bytes, slot: int) -> KernelView:
        raise HostError("no such device")

    monkeypatch.setattr(kernel, "kernel_view", refuse)
    kernel.packet_events.waiting = [record(EventKind.CLAIM, 1)]
    read(sources)
    kernel.sockets, kernel.lost = [record(EventKind.OPEN, 2)], 1
    assert resync(sources, kernel) == [("OPEN", 2)]


def test_udp_claims_do_not_delay_polling_for_closes(
    sources: SessionSources, kernel: FakeKernel
) -> None:
    udp = [record(EventKind.CLAIM, port, slot=9) for port in range(POLL_BATCH)]
    kernel.packet_events.waiting = [*udp, record(EventKind.CLAIM, 1)]
    read(sources)
    kernel.view = KernelView.ABSENT
    assert kinds_and_ports(list(sources.resync_if_due(NOW))) == [("CLOSE", 1)]


@pytest.mark.parametrize("is_limited_to_cgroup", [True, False])
def test_old_sockets_are_polled_if_sockops_is_limited_to_a_cgroup(
    sources: SessionSources, kernel: FakeKernel, is_limited_to_cgroup: bool
) -> None:
    kernel.is_limited_to_cgroup = is_limited_to_cgroup
    kernel.sockets = [record(EventKind.OPEN, 1)]
    sources.initial_sockets(NOW)
    kernel.view = KernelView.ABSENT
    ended = [("CLOSE", 1)] if is_limited_to_cgroup else []
    assert kinds_and_ports(list(sources.resync_if_due(NOW))) == ended


def test_polling_stops_once_sockops_reports_the_client_again(
    sources: SessionSources, kernel: FakeKernel
) -> None:
    kernel.sockets = [record(EventKind.OPEN, 1, host=1)]
    sources.initial_sockets(NOW)
    kernel.socket_events.waiting = [record(EventKind.OPEN, 1)]
    assert kinds_and_ports(read(sources)) == [("OPEN", 1)]
    kernel.view = KernelView.ABSENT
    assert list(sources.resync_if_due(NOW)) == []


def test_initial_read_reports_missing_and_stale_sessions(
    sources: SessionSources, kernel: FakeKernel
) -> None:
    kernel.own(1)
    kernel.own(2)
    kernel.sockets = [record(EventKind.OPEN, port) for port in (2, 3)]
    assert kinds_and_ports([sources.initial_sockets(NOW)]) == [("OPEN", 3), ("CLOSE", 1)]


# ---- resync ----


def test_failed_initial_read_is_repeated_by_the_resync(
    sources: SessionSources, kernel: FakeKernel
) -> None:
    kernel.own(1)
    kernel.sockets = [record(EventKind.OPEN, 1), record(EventKind.OPEN, 2)]
    kernel.refuses = True
    for call in (lambda: sources.initial_sockets(NOW), lambda: resync(sources, kernel)):
        with pytest.raises(HostError):
            call()
    kernel.refuses = False
    assert resync(sources, kernel) == [("OPEN", 2)]


def test_lost_events_cause_one_resync(sources: SessionSources, kernel: FakeKernel) -> None:
    for _ in range(2):
        kernel.lost += 3
        kernel.clock += INTERVAL_NS
        assert resync(sources, kernel) == []
        kernel.clock += INTERVAL_NS
        assert resync(sources, kernel) is None


def test_events_lost_before_the_agent_started_cause_no_resync(kernel: FakeKernel) -> None:
    kernel.lost = 9
    sources = make_reader(kernel)
    assert resync(sources, kernel) is None


def test_resync_reports_missing_and_stale_sessions(
    sources: SessionSources, kernel: FakeKernel
) -> None:
    kernel.own(1)
    kernel.own(2)
    kernel.own(3, flags=LINGER)
    kernel.own(4, flags=LINGER)
    kernel.sockets = [record(EventKind.OPEN, port) for port in (2, 3, 5)]
    kernel.lost = 1
    assert resync(sources, kernel) == [("OPEN", 3), ("OPEN", 5), ("CLOSE", 1)]


def test_resync_pauses_for_events_and_respects_them(
    sources: SessionSources, kernel: FakeKernel
) -> None:
    """Session 4 opens after the resync has passed its place, and must not be closed."""

    def iteration() -> list[tuple[str, int]]:
        found = read(sources)
        for batch in found:
            kernel.log.absorb(batch.records, clock=1, position=1, now_ms=0)
        return kinds_and_ports(found)

    for port in (1, 2, 3):
        kernel.own(port)
    kernel.sockets = [record(EventKind.OPEN, port) for port in (2, 5)]
    kernel.lost, kernel.read_ns = 1, STEP_NS
    assert list(sources.resync_if_due(NOW)) == []
    assert (iteration(), sources.events.has_backlog) == ([], True)
    kernel.socket_events.waiting = [record(EventKind.OPEN, 4), record(EventKind.OPEN, 3)]
    assert iteration() == [("OPEN", 4), ("OPEN", 3), ("OPEN", 5)]
    assert (iteration(), sources.events.has_backlog) == ([("CLOSE", 1)], False)


def test_resync_leaves_udp_sessions_alone(sources: SessionSources, kernel: FakeKernel) -> None:
    kernel.own(1, slot=UDP_SLOT)
    kernel.own(2)
    kernel.lost = 1
    assert resync(sources, kernel) == [("CLOSE", 2)]


def test_resync_claims_a_socket_whose_session_another_host_claimed(
    sources: SessionSources, kernel: FakeKernel
) -> None:
    """Either this host's event was lost, or the client has reused its port on another host.

    In the second case, the other host claims the session back on the client's next packet.
    """
    log, rival = kernel.log, CLIENTS[4].packed + (1).to_bytes(2, "big") + bytes(2)
    kernel.owners.activate(PEER)
    slots = SLOTS[4].to_bytes(2, sys.byteorder)
    log.apply(PEER, OPEN_KINDS[4], rival, slots, clock=9, position=1, now_ms=0)
    kernel.sockets = [record(EventKind.OPEN, 1)]
    kernel.lost = 1
    assert resync(sources, kernel) == [("OPEN", 1)]


NEW_SLOT = 3


def add_service(sources: SessionSources) -> SocketEvents:
    sources.change_services({**BY_SLOT, NEW_SLOT: Service(VIPS[4], PORT + 1, "tcp")})
    return sources.initial_sockets(NOW)


def test_added_service_has_its_existing_sockets_reported(
    sources: SessionSources, kernel: FakeKernel
) -> None:
    sources.initial_sockets(NOW)
    kernel.own(1)
    kernel.sockets = [record(EventKind.OPEN, 1), record(EventKind.OPEN, 2, NEW_SLOT)]
    assert kinds_and_ports([add_service(sources)]) == [("OPEN", 2)]
    assert resync(sources, kernel) is None


def test_events_lost_while_a_service_is_added_cause_a_resync(
    sources: SessionSources, kernel: FakeKernel
) -> None:
    def lose() -> None:
        kernel.lost += 1

    kernel.while_read = lose
    add_service(sources)
    kernel.while_read = lambda: None
    kernel.clock += INTERVAL_NS
    assert resync(sources, kernel) == []
    kernel.clock += INTERVAL_NS
    assert resync(sources, kernel) is None


def test_failed_read_for_an_added_service_is_repeated_by_the_resync(
    sources: SessionSources, kernel: FakeKernel
) -> None:
    kernel.refuses = True
    with pytest.raises(HostError):
        add_service(sources)
    kernel.refuses = False
    kernel.sockets = [record(EventKind.OPEN, 2, NEW_SLOT)]
    assert resync(sources, kernel) == [("OPEN", 2)]


def test_resyncs_are_a_second_apart_and_cover_losses_in_between(
    sources: SessionSources, kernel: FakeKernel
) -> None:
    kernel.lost = 1
    assert resync(sources, kernel) == []
    kernel.lost = 2
    kernel.clock += INTERVAL_NS - 1
    assert resync(sources, kernel) is None
    kernel.clock += 1
    assert resync(sources, kernel) == []
    assert kernel.reads == 2


def test_long_resyncs_take_at_most_a_tenth_of_the_time(
    sources: SessionSources, kernel: FakeKernel
) -> None:
    kernel.read_ns = 700_000_000
    began = kernel.clock
    kernel.lost = 1
    assert resync(sources, kernel) == []
    kernel.lost = 2
    kernel.clock = began + 11 * kernel.read_ns - 1
    assert resync(sources, kernel) is None
    kernel.clock += 1
    assert resync(sources, kernel) == []


# ---- with real programs and sockets ----


@contextmanager
def attached_reader(host: HostUnderTest) -> Iterator[SessionSources]:
    """Attaches the sockops program, and yields a reader of its events."""
    host.namespace.run(host.plane.attachments.attach_sessions)
    log = OwnershipLog(host.plane.table4, host.plane.table6, OWN_HOST)
    made = host.namespace.run(reader_of, host.plane, log)
    with closing(made):
        yield made


def expect_events(
    host: HostUnderTest, sources: SessionSources, wanted: list[tuple[str, int]], *quiet: int
) -> None:
    """Waits for the `wanted` events and compares them. The `quiet` ports must have no events."""
    found: list[tuple[str, int]] = []
    ports = {port for _, port in wanted} | set(quiet)

    def arrived() -> bool:
        now = time.monotonic_ns()
        for read_now in (sources.events.read, sources.resync_if_due):
            events_now = host.namespace.run(lambda read_now=read_now: list(read_now(now)))
            found.extend(event for event in kinds_and_ports(events_now) if event[1] in ports)
        return len(found) >= len(wanted)

    wait_for(arrived, f"{wanted}, heard {found}")
    assert found == wanted


def initial_events(host: HostUnderTest, sources: SessionSources) -> list[tuple[str, int]]:
    return kinds_and_ports([host.namespace.run(sources.initial_sockets, time.monotonic_ns())])


@IPV4_SUFFICES
@pytest.mark.needs("namespaces", "btf", "cgroups")
def test_claim_from_a_packet_is_read_before_the_reset_of_its_socket(
    pair: Pair, family: int
) -> None:
    port = next(_ports)
    with (
        host_under_test(pair[0]) as host,
        attached_reader(host) as sources,
        connected(pair, family, port) as live,
    ):
        expect_events(host, sources, [("OPEN", port)])
        host.remembers_syns = True
        assert host.run(live.segment("S", ack=0)).ending == "passed_syn"
        host.put(CLIENTS[family], port, SLOTS[family], Entry(PEER))
        assert host.run(live.segment("A")).ending == "passed_stale_entry"
        live.client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, ABORT)
        live.client.close()
        wait_for(lambda: live.state() == "", "the reset")
        expect_events(host, sources, [("CLAIM", port), ("CLOSE", port)])


@IPV4_SUFFICES
@pytest.mark.needs("namespaces", "btf", "cgroups")
def test_existing_socket_is_reported_at_the_start_and_when_it_closes(
    pair: Pair, family: int
) -> None:
    """From Linux 6.12 the sockops program reports the close. Older kernels are polled."""
    port = next(_ports)
    with (
        host_under_test(pair[0]) as host,
        connected(pair, family, port) as live,
        attached_reader(host) as sources,
    ):
        assert ("OPEN", port) in initial_events(host, sources)
        live.client.close()
        live.wait_for_state("CLOSE-WAIT")
        live.server.close()
        expect_events(host, sources, [("CLOSE", port)])


@pytest.mark.needs("namespaces", "btf", "cgroups")
def test_table_stands_in_for_a_bound_socket_but_not_in_the_poll_for_its_close(pair: Pair) -> None:
    port, slot = next(_ports), SLOTS[4]
    with (
        host_under_test(pair[0]) as host,
        connected(pair, 4, port) as live,
        attached_reader(host) as sources,
    ):
        segment, view = live.segment("A"), host.plane.queries.kernel_view
        live.server.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"lo")
        host.put(CLIENTS[4], port, slot, Entry(OWN_HOST))
        assert host.namespace.run(view, segment) is KernelView.ABSENT
        initial_events(host, sources)
        maps = host.plane.maps
        maps.heartbeat(time.monotonic_ns() - 2 * NS_PER_S)
        maps.publish(maps.config._replace(silence_s=0))
        assert host.namespace.run(view, segment) is KernelView.ABSENT, "no agent removes entries"
        maps.publish(maps.config._replace(silence_s=3600))
        assert host.namespace.run(view, segment) is KernelView.FULL, "the agent has only stalled"
        assert host.namespace.run(view, segment, slot) is KernelView.FULL
        live.server.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, ABORT)
        live.server.close()
        assert host.namespace.run(view, segment, slot) is KernelView.ABSENT


def count_as_lost(host: HostUnderTest) -> None:
    """Counts a lost event, as the sockops program does when its ring is full."""
    counters = host.plane.maps.by_name["counters"]
    values = [0] * (counters.value_size // 8) * possible_cpus()
    values[NAMES.index("socket_events_lost")] = 1
    counters.update(bytes(4), struct.pack(f"<{len(values)}Q", *values))


@IPV6_SUFFICES
@pytest.mark.needs("namespaces", "btf", "cgroups")
def test_session_whose_event_was_lost_is_found_by_the_resync(pair: Pair, family: int) -> None:
    port = next(_ports)
    with (
        host_under_test(pair[0]) as host,
        attached_reader(host) as sources,
        connected(pair, family, port),
    ):
        wait_for(lambda: bool(host.socket_events()), "the event")  # Reading the event discards it.
        count_as_lost(host)
        expect_events(host, sources, [("OPEN", port)])
