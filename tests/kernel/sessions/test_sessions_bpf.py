# SPDX-License-Identifier: BSD-2-Clause
"""Tests which real sockets the sockops program reports to the agent, and with which events."""

from __future__ import annotations

import itertools
import socket
import struct
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from pyxdp_gossip._native import SOCKET_RING_BYTES
from tests.golden.world import CLIENTS, PORT, TCP_ONLY_PORT, VIPS
from tests.kernel.dataplane_fixture import (
    TCP_SLOTS,
    Event,
    HostUnderTest,
    Pair,
    host_under_test,
    make_pair,
)
from tests.kernel.live_connection import WAIT_TIMEOUT_S, Connection, connect, connected, listen
from tests.waiting import wait_for

LINGER_ZERO = struct.pack("ii", 1, 0)

# The ring has 1 MiB, and each record has 40 bytes and an 8-byte header.
RING_RECORDS = SOCKET_RING_BYTES // 48

_ports = itertools.count(42000)


@pytest.fixture(scope="module")
def host(pair: Pair) -> Iterator[HostUnderTest]:
    """Yields the host's data path with the sockops program attached."""
    with host_under_test(pair[0]) as under_test:
        under_test.namespace.run(under_test.plane.attachments.attach_sessions)
        yield under_test


@pytest.fixture
def live(host: HostUnderTest, pair: Pair, family: int) -> Iterator[Connection]:
    """Yields an established connection whose OPEN event has not been read yet."""
    host.socket_events()
    with connected(pair, family, next(_ports)) as connection:
        yield connection


def event(kind: str, family: int, port: int) -> Event:
    """Returns the expected event for the test's client."""
    return Event(kind, family, TCP_SLOTS[family], CLIENTS[family], port, 0, 0, 0)


def expect(host: HostUnderTest, *events: Event) -> None:
    """Waits for these events, and asserts that exactly these arrived."""
    seen: list[Event] = []

    def arrived() -> bool:
        seen.extend(host.socket_events())
        return len(seen) >= len(events)

    wait_for(arrived, f"{len(events)} events")
    assert seen == list(events)


def test_close_by_the_host_is_reported_before_the_clients_fin(
    host: HostUnderTest, live: Connection
) -> None:
    live.server.close()
    live.wait_for_state("FIN-WAIT-2")
    opened = event("OPEN", live.family, live.client_port)
    expect(host, opened, event("CLOSE_LINGER", live.family, live.client_port))
    live.client.close()
    live.wait_for_state("TIME-WAIT")
    assert host.socket_events() == []


def test_close_by_the_client_is_reported_without_linger(
    host: HostUnderTest, live: Connection
) -> None:
    live.client.close()
    live.wait_for_state("CLOSE-WAIT")
    opened = event("OPEN", live.family, live.client_port)
    expect(host, opened)  # The half-closed session is still alive.
    live.server.close()
    expect(host, event("CLOSE", live.family, live.client_port))


@pytest.mark.parametrize("by", ["client", "server"])
def test_reset_is_reported_at_once(host: HostUnderTest, live: Connection, by: str) -> None:
    end: socket.socket = getattr(live, by)
    end.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, LINGER_ZERO)
    end.close()
    opened = event("OPEN", live.family, live.client_port)
    expect(host, opened, event("CLOSE", live.family, live.client_port))


def dual_stack() -> socket.socket:
    """Returns an IPv6 wildcard listener that also accepts IPv4."""
    listener = socket.socket(socket.AF_INET6)
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
    listener.bind(("::", PORT))
    listener.listen(16)
    return listener


def test_dual_stack_listener_gives_events_of_the_clients_family(
    host: HostUnderTest, pair: Pair, family: int
) -> None:
    host.socket_events()
    port = next(_ports)
    with pair[0].run(dual_stack) as listener, pair[1].run(connect, family, port):
        server, _ = listener.accept()
        server.close()
        opened = event("OPEN", family, port)
        expect(host, opened, event("CLOSE_LINGER", family, port))


def test_another_service_has_its_own_slot(host: HostUnderTest, pair: Pair) -> None:
    host.socket_events()
    with pair[0].run(listen, 4, TCP_ONLY_PORT), pair[1].run(socket.socket) as client:
        client.settimeout(WAIT_TIMEOUT_S)
        client.connect((str(VIPS[4]), TCP_ONLY_PORT))
        (opened,) = wait_for(host.socket_events, "the last ACK of the handshake")
    assert (opened.kind, opened.slot) == ("OPEN", 4)


def test_sockets_outside_the_services_are_not_reported(host: HostUnderTest, pair: Pair) -> None:
    host.socket_events()
    with pair[0].run(listen, 4, PORT + 1) as listener, pair[1].run(socket.socket) as client:
        client.settimeout(WAIT_TIMEOUT_S)
        client.connect((str(VIPS[4]), PORT + 1))
        listener.accept()[0].close()
    assert host.socket_events() == []


def test_sockets_of_other_namespaces_are_not_reported(
    host: HostUnderTest, netns: Callable[[str], Any], family: int
) -> None:
    host.socket_events()
    elsewhere = netns("o")
    for address in (VIPS[family], CLIENTS[family]):
        suffix = "/32" if family == 4 else "/128 nodad"
        elsewhere.ip(f"addr add {address}{suffix} dev lo")
    port = next(_ports)
    with elsewhere.run(listen, family) as listener, elsewhere.run(connect, family, port):
        listener.accept()[0].close()
    assert host.socket_events() == []


def test_sockets_accepted_before_the_attach_are_not_reported(
    netns: Callable[[str], Any], veth: Callable[..., None]
) -> None:
    # In the shared pair, an attached program would set the sockets' callback flag.
    fresh = make_pair(netns, veth)
    with connected(fresh, 4, next(_ports)) as live, host_under_test(fresh[0]) as late:
        late.namespace.run(late.plane.attachments.attach_sessions)
        live.client.close()
        live.wait_for_state("CLOSE-WAIT")
        live.server.close()
        wait_for(lambda: live.state() == "", "the socket's end")
        assert late.socket_events() == []


def _churn(count: int) -> None:
    """Opens connections from the host to its own service, and resets each at once."""
    with listen(4) as listener:
        for _ in range(count):
            with socket.create_connection((str(VIPS[4]), PORT), WAIT_TIMEOUT_S) as client:
                listener.accept()[0].close()
                client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, LINGER_ZERO)


@pytest.mark.slow
def test_full_ring_is_counted_and_loses_only_what_does_not_fit(pair: Pair) -> None:
    connections = RING_RECORDS // 2 + 100
    with host_under_test(pair[0]) as full:
        full.namespace.run(full.plane.attachments.attach_sessions)
        full.namespace.run(_churn, connections)
        statistics = full.namespace.run(full.plane.reports.statistics)
        events = []
        while batch := full.socket_events():
            events += batch
    reported, lost = statistics["socket_events"], statistics["socket_events_lost"]
    assert reported + lost == 2 * connections
    assert reported == len(events)
    assert 0 < lost < 1000
