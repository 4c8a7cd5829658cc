# SPDX-License-Identifier: BSD-2-Clause
"""Defines the tests of half-open and TIME_WAIT sockets, which run with and without lockdown."""

from __future__ import annotations

from tests.kernel.dataplane_fixture import HostUnderTest
from tests.kernel.live_connection import Connection, HalfOpen, numbers

WINDOW = 65536  # XG_WINDOW_MIN
TIME_WAIT_ACK_WINDOW = 0xFFFF  # XG_TIMEWAIT_WINDOW


def in_time_wait(live: Connection) -> tuple[int, int]:
    """Closes the host's end, then the client's, and returns (snd_nxt, rcv_nxt) in TIME_WAIT."""
    real = numbers(live.server)
    live.server.close()
    live.wait_for_state("FIN-WAIT-2")
    live.client.close()
    live.wait_for_state("TIME-WAIT")
    return real.write_seq + 1, real.rcv_nxt + 1


def test_retransmitted_last_fin_is_known_in_time_wait(
    host: HostUnderTest, live: Connection
) -> None:
    snd_nxt, rcv_nxt = in_time_wait(live)
    assert host.knows(live.segment("FA", seq=rcv_nxt - 1, ack=snd_nxt))
    assert host.knows(live.segment("A", seq=rcv_nxt, ack=snd_nxt))
    assert host.knows(live.segment("R", seq=rcv_nxt, ack=0))


def test_time_wait_refuses_numbers_outside_its_window(
    host: HostUnderTest, live: Connection
) -> None:
    snd_nxt, rcv_nxt = in_time_wait(live)
    assert host.knows(live.segment("A", seq=rcv_nxt + WINDOW, ack=snd_nxt))
    assert not host.knows(live.segment("A", seq=rcv_nxt + WINDOW + 1, ack=snd_nxt))
    assert host.knows(live.segment("A", seq=rcv_nxt - WINDOW, ack=snd_nxt))
    assert not host.knows(live.segment("A", seq=rcv_nxt - WINDOW - 1, ack=snd_nxt))
    assert not host.knows(live.segment("A", seq=rcv_nxt + 2**31, ack=snd_nxt))
    oldest = snd_nxt - TIME_WAIT_ACK_WINDOW
    assert host.knows(live.segment("A", seq=rcv_nxt, ack=oldest))
    assert not host.knows(live.segment("A", seq=rcv_nxt, ack=oldest - 1))
    assert not host.knows(live.segment("R", seq=rcv_nxt + WINDOW + 1, ack=0))


def test_time_wait_refuses_acks_of_unsent_data(host: HostUnderTest, live: Connection) -> None:
    snd_nxt, rcv_nxt = in_time_wait(live)
    assert not host.knows(live.segment("A", seq=rcv_nxt, ack=snd_nxt + 1))
    assert not host.knows(live.segment("A", seq=rcv_nxt, ack=snd_nxt + 2**31))


def test_last_ack_of_the_handshake_is_known(host: HostUnderTest, half_open: HalfOpen) -> None:
    right = half_open.host_isn + 1
    assert host.knows(half_open.segment("A", ack=right))
    assert host.knows(half_open.segment("PA", ack=right))
    assert host.knows(half_open.segment("RA", ack=right))


def test_half_open_socket_refuses_any_other_acknowledgement(
    host: HostUnderTest, half_open: HalfOpen
) -> None:
    for ack in (half_open.host_isn, half_open.host_isn + 2, 0):
        assert not host.knows(half_open.segment("A", ack=ack))
        assert not host.knows(half_open.segment("RA", ack=ack))


def test_half_open_socket_accepts_a_reset_only_with_the_next_seq(
    host: HostUnderTest, half_open: HalfOpen
) -> None:
    isn = half_open.CLIENT_ISN
    assert host.knows(half_open.segment("R", seq=isn + 1, ack=0))
    for seq in (isn, isn + 2, 0):
        assert not host.knows(half_open.segment("R", seq=seq, ack=0))
