# SPDX-License-Identifier: BSD-2-Clause
"""Tests which events make the BPF programs wake the agent, and which wait to be polled."""

from __future__ import annotations

import itertools
import select
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from pyxdp_gossip.config.timing import Timing
from tests.golden.world import CLIENTS, PEER, Entry
from tests.kernel.cases import IPV4_SUFFICES, IPV6_SUFFICES
from tests.kernel.dataplane_fixture import TCP_SLOTS, HostUnderTest, Pair, host_under_test
from tests.kernel.live_connection import connected, segment
from tests.waiting import wait_for

WAKEUP_TIMEOUT_S = 0.2  # This is ample, because a wake-up comes at once by an interrupt.
# The number of records in a quarter of the ring. Each has 40 bytes and an 8-byte header.
WAKEUP_THRESHOLD = (1 << 20) // 4 // 48

_ports = itertools.count(47000)


class WakeupWaiter:
    """Waits as the agent does: for new wake-ups, and not for records already in the rings."""

    def __init__(self, host: HostUnderTest) -> None:
        self._epoll = select.epoll()
        for descriptor in (
            host.plane.reports.socket_events_fd,
            host.plane.reports.packet_events_fd,
        ):
            self._epoll.register(descriptor, select.EPOLLIN | select.EPOLLET)
        self.is_woken()

    def is_woken(self) -> bool:
        return bool(self._epoll.poll(WAKEUP_TIMEOUT_S))


@contextmanager
def watched(pair: Pair, timing: Timing) -> Iterator[tuple[HostUnderTest, WakeupWaiter]]:
    with host_under_test(pair[0], timing=timing) as host:
        host.namespace.run(host.plane.attachments.attach_sessions)
        yield host, WakeupWaiter(host)


@pytest.fixture
def calm(pair: Pair) -> Iterator[tuple[HostUnderTest, WakeupWaiter]]:
    with watched(pair, Timing()) as made:
        yield made


@IPV4_SUFFICES
def test_new_connection_does_not_wake_the_agent(
    calm: tuple[HostUnderTest, WakeupWaiter], pair: Pair, family: int
) -> None:
    host, waiter = calm
    with connected(pair, family, next(_ports)) as live:
        assert not waiter.is_woken()
        assert [event.kind for event in host.socket_events()] == ["OPEN"]
        assert host.run(live.segment("A")).ending == "passed_known"
        assert not waiter.is_woken()


@IPV6_SUFFICES
def test_connection_that_reuses_another_hosts_session_wakes_the_agent(
    calm: tuple[HostUnderTest, WakeupWaiter], pair: Pair, family: int
) -> None:
    host, waiter = calm
    port = next(_ports)
    host.put(CLIENTS[family], port, TCP_SLOTS[family], Entry(PEER))
    with connected(pair, family, port):
        assert waiter.is_woken()


@pytest.mark.full
def test_miss_waits_until_a_quarter_of_the_ring_is_full(
    calm: tuple[HostUnderTest, WakeupWaiter],
) -> None:
    host, waiter = calm
    missed = [segment(4, 20_000 + number, "A", 1, 1) for number in range(WAKEUP_THRESHOLD + 2)]
    host.run_unchecked(missed[:WAKEUP_THRESHOLD])
    assert not waiter.is_woken()
    host.run_unchecked(missed[WAKEUP_THRESHOLD:])
    assert waiter.is_woken()


@IPV4_SUFFICES
def test_short_flush_interval_wakes_the_agent_for_each_connection(pair: Pair, family: int) -> None:
    with watched(pair, Timing().with_flush_interval(5)) as (host, waiter):
        for _ in range(2):
            with connected(pair, family, next(_ports)):
                assert waiter.is_woken()
                wait_for(lambda: bool(host.socket_events()), "the event")
            waiter.is_woken()
            host.socket_events()
