# SPDX-License-Identifier: BSD-2-Clause
"""Tests the XDP program on a kernel whose memory it may not read (lockdown=confidentiality).

The rows of docs/internals/decision-table.md about half-open and TIME_WAIT sockets must still hold.
tests/vm/guest61/test_lockdown.py shows in a guest that such a kernel loads the programs.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator

import pytest

from pyxdp_gossip.linux.bpf import libbpf
from tests.box.proxies.listener import IPPROTO_MPTCP
from tests.kernel.dataplane_fixture import HostUnderTest, Pair, host_under_test
from tests.kernel.live_connection import HalfOpen
from tests.kernel.xdp.socket_state_cases import (
    test_half_open_socket_accepts_a_reset_only_with_the_next_seq,
    test_half_open_socket_refuses_any_other_acknowledgement,
    test_last_ack_of_the_handshake_is_known,
    test_retransmitted_last_fin_is_known_in_time_wait,
    test_time_wait_refuses_acks_of_unsent_data,
    test_time_wait_refuses_numbers_outside_its_window,
)

__all__ = [
    "test_half_open_socket_accepts_a_reset_only_with_the_next_seq",
    "test_half_open_socket_refuses_any_other_acknowledgement",
    "test_last_ack_of_the_handshake_is_known",
    "test_retransmitted_last_fin_is_known_in_time_wait",
    "test_time_wait_refuses_acks_of_unsent_data",
    "test_time_wait_refuses_numbers_outside_its_window",
]

_ports = itertools.count(48000)


@pytest.fixture(scope="module")
def host(pair: Pair) -> Iterator[HostUnderTest]:
    """Yields a data path whose program was loaded as on a locked-down kernel."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(libbpf, "may_read_kernel", lambda: False)
        with host_under_test(pair[0], is_frozen=True) as made:
            made.set_flood()
            yield made


def test_mptcp_handshake_is_recognized_by_its_accepted_syn(host: HostUnderTest, pair: Pair) -> None:
    """The kernel's lookup does not return the half-open sockets of an MPTCP listener."""
    pair[0].exec("sysctl -qw net.mptcp.enabled=1")  # Some kernels have it off by default.
    handshake = HalfOpen(pair, 4, next(_ports), IPPROTO_MPTCP)
    host.remembers_syns = True
    try:
        opening = handshake.segment("S", seq=handshake.CLIENT_ISN, ack=0)
        assert host.run(opening).ending == "passed_syn"
        assert host.run(handshake.segment("A", ack=handshake.host_isn + 1)).ending == "passed_known"
    finally:
        host.remembers_syns = False
        handshake.close()
