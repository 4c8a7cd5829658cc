# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a claim ends with its server, also on a port whose sessions are not tracked."""

import socket
from contextlib import suppress

import pytest

from pyxdp_gossip import RemoteClaims, Session
from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.namespaces import inside
from tests.box.host.hosts import settings
from tests.waiting import wait_for

DNS = names.VIP4, 53


def udp_socket(namespace):
    with inside(namespace):
        made = socket.socket(type=socket.SOCK_DGRAM)
    made.settimeout(0.2)
    return made


@pytest.mark.slow
@pytest.mark.parametrize("first_hop", [1, 2], ids=["direct", "forwarded"])
def test_client_moves_once_the_claiming_server_has_ended(make_box, first_hop):
    box = make_box(hosts=2, proxy="none")
    box.start_agents(settings=settings(53, protocol="udp"))
    spaces = box.host_namespace(1), box.host_namespace(2), box.client_namespace(1)
    first, second, client = map(udp_socket, spaces)

    def sender_at(server):
        client.sendto(b"?", DNS)
        with suppress(TimeoutError):
            return server.recvfrom(1)[1]

    with first, second, client:
        first.bind(DNS)
        second.bind(DNS)
        client.connect(DNS)
        RemoteClaims(box.agent(1).config).claim(Session.udp(client.getsockname(), DNS))
        wait_for(lambda: box.status(2)["members"][0]["sessions"], "the claim")
        box.set_next_hops([first_hop])
        wait_for(lambda: sender_at(first), "a datagram at the owner")
        assert not sender_at(second)
        first.close()
        box.set_next_hops([2])
        wait_for(lambda: sender_at(second), "a datagram at the other server")
        wait_for(lambda: not box.status(1)["sessions"], "the end of the claim")
