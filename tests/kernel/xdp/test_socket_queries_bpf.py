# SPDX-License-Identifier: BSD-2-Clause
"""Tests the XDP program's replies to socket queries, with real sockets."""

from __future__ import annotations

from contextlib import suppress

import pytest

from pyxdp_gossip.event_records import KernelView
from tests.golden.tunnel import flooded
from tests.kernel import dataplane_fixture
from tests.kernel.dataplane_fixture import HostUnderTest
from tests.kernel.live_connection import FAMILIES, Connection, HalfOpen, numbers
from tests.kernel.peer_messages import socket_query
from tests.waiting import wait_for

STILL_CLOSING_S = 1  # STILL_CLOSING_MS of csrc/bpf/lib/from_peer.h

host = dataplane_fixture.frozen_host


@pytest.mark.parametrize("family", FAMILIES)
def test_query_reports_a_full_socket(host: HostUnderTest, live: Connection, family: int) -> None:
    end = numbers(live.server).write_seq
    assert socket_query(host, live.segment("A", ack=end), family) is KernelView.FULL
    assert socket_query(host, live.segment("A", ack=end + 1), family) is KernelView.UNCONFIRMED
    assert host.packet_events() == []


@pytest.mark.parametrize("family", FAMILIES)
def test_query_shows_whether_the_socket_received_retransmitted_data(
    host: HostUnderTest, live: Connection, family: int
) -> None:
    expected = numbers(live.server).rcv_nxt
    assert socket_query(host, live.segment("PA", seq=expected - 1), family) is KernelView.FULL
    assert socket_query(host, live.segment("PA", seq=expected), family) is KernelView.UNCONFIRMED


@pytest.mark.parametrize("family", FAMILIES)
def test_query_confirms_a_socket_whose_window_is_closed(
    host: HostUnderTest, live: Connection, family: int
) -> None:
    live.client.setblocking(False)

    def is_full() -> bool:
        with suppress(BlockingIOError):
            live.client.send(bytes(1 << 20))
        expected = numbers(live.server).rcv_nxt
        view = socket_query(host, live.segment("PA", seq=expected), family)
        return view is KernelView.FULL and numbers(live.server).rcv_nxt == expected

    wait_for(is_full, "a closed window")


@pytest.mark.parametrize("family", FAMILIES)
def test_query_reports_a_half_open_socket(
    host: HostUnderTest, half_open: HalfOpen, family: int
) -> None:
    frame = half_open.segment("A", ack=half_open.host_isn + 1)
    assert socket_query(host, frame, family) is KernelView.TRANSIENT


@pytest.mark.parametrize("family", FAMILIES)
def test_closed_socket_that_resets_a_flooded_request_is_still_reported(
    host: HostUnderTest, live: Connection, family: int
) -> None:
    """Otherwise the flooding host counts the client as unowned, and reports `unowned_strays`."""
    request = live.segment("PA", ack=numbers(live.server).write_seq + 1)
    live.server.close()
    live.wait_for_state("FIN-WAIT-2")
    assert host.run(flooded(request[14:])).ending == "delivered_flood"
    live.client.send(b"request")
    wait_for(lambda: host.view(request) is KernelView.ABSENT, "the end of the socket")
    host.clock.advance(0.99 * STILL_CLOSING_S)
    assert socket_query(host, request, family) is KernelView.TRANSIENT
    host.clock.advance(0.01 * STILL_CLOSING_S)
    assert socket_query(host, request, family) is KernelView.ABSENT
