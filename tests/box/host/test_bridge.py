# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a packet which a peer returns does not circle between uplinks that are bridges."""

import socket

import pytest

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.namespaces import inside
from tests.box.circling import TRIPS_MAX, circling, sent_on
from tests.box.host.hosts import add_bridge, connect, serve, settings
from tests.waiting import WAIT_TIMEOUT_S, wait_for

pytestmark = pytest.mark.slow


def trips_after_the_server_ends(box):
    """Sends a SYN and a datagram through host 2, and counts how often they are sent on.

    The result is 0 if host 2 has already learned from gossip that host 1 no longer serves them.
    """
    server = serve(box, 1, 80)
    box.set_next_hops([1])
    with inside(box.client_namespace(1)), socket.socket(type=socket.SOCK_DGRAM) as udp:
        udp.settimeout(WAIT_TIMEOUT_S)
        udp.connect((names.VIP4, 80))

        def is_known():
            udp.send(b"?")
            udp.recv(1)
            status = box.status(2)
            return status["members"][0]["sessions"] and status["services"][0].get("takers")

        wait_for(is_known, "the UDP session and a taker", poll_s=0.5)
        box.set_next_hops([2])
        before = sent_on(box)
        server.reap()
        udp.send(b"?")
        with pytest.raises(ConnectionRefusedError):
            connect(box, 4, 80)
    return sent_on(box) - before


@pytest.mark.parametrize("has_bridge", [pytest.param(False, marks=pytest.mark.full), True])
def test_returned_packets_go_to_the_stack(make_box, has_bridge):
    box = make_box(hosts=2, proxy="none")
    for host in box.host_ids if has_bridge else ():
        add_bridge(box, host)
    box.start_agents(settings=settings(80, protocol="tcp, udp", mode="skb"))
    trips = wait_for(lambda: trips_after_the_server_ends(box), "a returned packet")
    assert circling(box) == []
    assert trips <= 2 * TRIPS_MAX
