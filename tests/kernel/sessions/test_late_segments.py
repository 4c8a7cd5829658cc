# SPDX-License-Identifier: BSD-2-Clause
"""Tests which segments count as the late ones of a socket that has closed."""

import itertools
import socket
import struct

import pytest
from scapy.layers.l2 import Ether

from pyxdp_gossip.event_records import KernelView
from tests.golden.tunnel import flooded, tunnelled
from tests.golden.world import CLIENTS, PEER
from tests.kernel.dataplane_fixture import TCP_SLOTS, host_under_test
from tests.kernel.live_connection import connected, numbers, segment
from tests.model.data_path import Entry

KIB, MIB = 1 << 10, 1 << 20
_ports = itertools.count(48000)


@pytest.fixture(scope="module")
def host(pair):
    with host_under_test(pair[0]) as under_test:
        under_test.namespace.run(under_test.plane.attachments.attach_sessions)
        under_test.set_flood()
        under_test.remembers_syns = True
        yield under_test


def abort(live):
    """Resets a connection, and returns a function that builds segments relative to its numbers."""
    last = numbers(live.server)
    live.server.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    live.server.close()

    def late(flags, seq=0, ack=0):
        return segment(
            live.family, live.client_port, flags, last.rcv_nxt + seq, last.write_seq + ack
        )

    late.port = live.client_port
    return late


@pytest.fixture
def late(host, pair, family):
    with connected(pair, family, next(_ports)) as live:
        yield abort(live)


def inner(frame):
    return Ether(frame).payload


@pytest.mark.parametrize(
    ("flags", "seq", "ack"),
    [("A", 0, 0), ("FA", 24, 0), ("PA", 15 * MIB, 0), ("PA", -15 * MIB, -100 * KIB), ("RA", 0, 0),
     ("R", 0, 1 << 31), ("R", -MIB, 1 << 31)],
)  # fmt: skip
def test_late_segment_goes_to_the_stack_without_an_event(host, late, flags, seq, ack):
    frame = late(flags, seq, ack)
    host.packet_events()
    assert host.run(flooded(inner(frame))).ending == "delivered_flood"
    assert host.run(tunnelled(inner(frame))).ending == "delivered_stray"
    assert host.run(frame).ending == "passed_known"
    assert not host.packet_events()
    assert host.view(frame) is KernelView.ABSENT  # Otherwise the agent would keep the session.


@pytest.mark.parametrize(
    ("flags", "seq", "ack"),
    [("A", 0, 256), ("A", 0, -128 * KIB), ("A", 0, 1 << 31), ("A", 17 * MIB, 0),
     ("A", -17 * MIB, 0), ("R", 64 * KIB, 0), ("SA", 0, 0)],
)  # fmt: skip
def test_segment_of_a_new_connection_from_the_same_port_does_not_match(host, late, flags, seq, ack):
    frame = late(flags, seq, ack)
    assert host.run(flooded(inner(frame))).ending == "flood_unknown"
    assert host.run(frame).ending == "miss_flooded"


def test_open_session_of_another_host_overrides_the_closed_socket(host, late, family):
    host.put(CLIENTS[family], late.port, TCP_SLOTS[family], Entry(PEER))
    assert host.run(late("A")).ending == "stray_forwarded"


@pytest.mark.parametrize(("seq", "ending"), [(0, "passed_known"), (2 * MIB, "miss_flooded")])
def test_reset_is_late_after_the_clients_next_syn_unless_it_follows_it(host, late, seq, ending):
    assert host.run(late("S", MIB)).ending == "passed_syn"
    assert host.run(late("R", seq)).ending == ending


@pytest.mark.parametrize(("has_strays", "kind"), [(False, "CLOSE"), (True, "CLOSE_LINGER")])
def test_aborted_session_lingers_only_if_it_had_strays(host, pair, family, has_strays, kind):
    with connected(pair, family, next(_ports)) as live:
        if has_strays:
            assert host.run(tunnelled(inner(live.segment("A")))).ending == "delivered_stray"
        abort(live)
        events = host.socket_events()
        assert [event.kind for event in events if event.port == live.client_port] == ["OPEN", kind]
