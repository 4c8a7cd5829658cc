# SPDX-License-Identifier: BSD-2-Clause
"""Tests the XDP program's replies to socket queries, with real sockets."""

from __future__ import annotations

from contextlib import suppress

import pytest

from pyxdp_gossip.session import KernelView
from tests.kernel.dataplane_fixture import HostUnderTest
from tests.kernel.live_connection import FAMILIES, Connection, HalfOpen, numbers
from tests.kernel.peer_messages import socket_query
from tests.waiting import wait_for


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
