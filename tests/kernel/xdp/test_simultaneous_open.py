# SPDX-License-Identifier: BSD-2-Clause
"""Tests that in a TCP simultaneous open the client's SYN and SYN-ACK reach the socket.

A stale table entry must not divert them.
"""

from __future__ import annotations

import socket
from contextlib import closing
from typing import Any

from scapy.layers.inet import TCP

from tests.golden.world import CLIENTS, PEER, PORT, VIPS
from tests.kernel.dataplane_fixture import OUTSIDE, TCP_SLOTS, HostUnderTest, Pair
from tests.kernel.live_connection import FAMILIES, Wire, segment
from tests.model.data_path import Entry
from tests.waiting import wait_for

CLIENT_PORT, CLIENT_SEQ = 45677, 1000


def opening(family: int) -> socket.socket:
    """Returns a socket on the service's address and port that is connecting to the client."""
    made = socket.socket(FAMILIES[family])
    made.setblocking(False)
    made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    made.bind((str(VIPS[family]), PORT))
    made.connect_ex((str(CLIENTS[family]), CLIENT_PORT))
    return made


def state(namespace: Any, family: int) -> str:
    words = f"ss -Htan -{family} sport = :{PORT} and dport = :{CLIENT_PORT}"
    return str(namespace.exec(words)).partition(" ")[0]


def test_simultaneous_open_succeeds_despite_a_stale_entry(
    pair: Pair, host: HostUnderTest, family: int
) -> None:
    inside, outside = pair
    outside.exec("nft add table inet silent")  # The client's own kernel must not send a reset.
    outside.exec("nft add chain inet silent out { type filter hook output priority 0 ; }")
    outside.exec(f"nft add rule inet silent out tcp sport {CLIENT_PORT} drop")
    with closing(outside.run(Wire, OUTSIDE)) as wire, inside.run(opening, family):
        ours = wire.receive(lambda frame: TCP in frame and frame[TCP].dport == CLIENT_PORT)[TCP]
        syn = segment(family, CLIENT_PORT, "S", CLIENT_SEQ, 0)
        syn_ack = segment(family, CLIENT_PORT, "SA", CLIENT_SEQ, ours.seq + 1)
        assert state(inside, family) == "SYN-SENT"
        host.remembers_syns = True
        assert host.run(syn).ending == "passed_syn"
        assert host.run(syn_ack).ending == "passed_known"
        host.put(CLIENTS[family], CLIENT_PORT, TCP_SLOTS[family], Entry(PEER))
        assert host.run(syn_ack).ending == "passed_stale_entry"
        wire.send(syn)  # This SYN crosses the host's SYN.
        wait_for(lambda: state(inside, family) == "SYN-RECV", "SYN-RECV")
        assert host.run(syn_ack).ending == "passed_stale_entry"
        host.remove(CLIENTS[family], CLIENT_PORT, TCP_SLOTS[family])
        assert host.run(syn_ack).ending == "passed_known"
        # There is no claim, because the connection may never open.
        assert host.packet_events() == []
        wire.send(syn_ack)
        wait_for(lambda: state(inside, family) == "ESTAB", "ESTAB")
    host.remembers_syns = False
    outside.exec("nft delete table inet silent")
