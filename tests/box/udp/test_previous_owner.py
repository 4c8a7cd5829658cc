# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a QUIC connection's new id is not lost at the host that its client used before."""

from contextlib import ExitStack, closing, nullcontext

import pytest

from pyxdp_gossip.popbox import Box
from pyxdp_gossip.session import Session
from tests.box.control import request
from tests.box.host_maps import HostMaps
from tests.box.http3 import servers
from tests.box.pop import released_agents
from tests.box.udp import quic
from tests.box.udp.http3_clients import Clients
from tests.box.udp.pop import BOX, PATIENCE_S, POLL_S, VIP, Pop
from tests.released import build
from tests.waiting import wait_for

pytestmark = pytest.mark.usefixtures("no_box")
SETTINGS = {"service": [{"vip": VIP, "port": servers.PORT, "protocol": "udp"}]}
CONNECTIONS = 6
MISSING = build.missing(build.BEFORE_HAND_OFF)


@pytest.mark.parametrize(
    "previous",
    [
        "no agents",
        "service removed",
        pytest.param("released", marks=pytest.mark.skipif(bool(MISSING), reason=MISSING or "")),
    ],
)
def test_new_id_reaches_the_connection_that_needs_no_forwarding(previous):
    """Clients of the draining host 2 open a second connection from the same socket, to host 1."""
    with Box(**{**BOX, "hosts": 2}) as box, ExitStack() as stack:
        pop = Pop(box, stack, has_agents=previous != "no agents")
        quic.start_nginx(pop)
        if pop.has_agents:
            is_old = previous == "released"
            with released_agents(build.BEFORE_HAND_OFF) if is_old else nullcontext():
                box.start_agent(2, SETTINGS)
            box.start_agent(1, SETTINGS)
        clients = Clients(pop, servers.PORT)
        quic.open_on_each_host(pop, clients)
        box.set_next_hops([2])
        first = clients.open(CONNECTIONS)
        if pop.has_agents:
            wait_for_owner(box, clients, first, 2)
            request(box, 2, "drain")
            wait_for(lambda: state_of_peer(box) == "draining", "the drain", poll_s=POLL_S)
        box.set_next_hops([1])
        second = clients.open_on([one.socket for one in first])
        assert {one.host for one in second} == {1}
        if pop.has_agents:
            wait_for_owner(box, clients, second, 1)
        if previous == "service removed":
            assert not clients.unanswered(first, PATIENCE_S), "unknown ids do go to host 2"
            box.agent(2).configure({"service": [{"vip": VIP, "port": 80, "protocol": "tcp"}]})
            request(box, 2, "reload")
        for one in second:
            one.change_id()
        assert not clients.unanswered(second, PATIENCE_S)


def state_of_peer(box):
    return next(one["state"] for one in request(box, 1, "status")["members"] if one["host"] == 2)


def wait_for_owner(box, clients, connections, owner):
    """Sends requests until the table of host 1 assigns the connections' sockets to `owner`."""

    def is_known():
        assert not clients.unanswered(connections, PATIENCE_S)
        with closing(HostMaps(box, 1)) as maps:
            entries = [maps.entry(session_of(one.socket)) for one in connections]
        return all(entry and entry.owner == owner for entry in entries)

    wait_for(is_known, f"the sessions of host {owner}", poll_s=POLL_S)


def session_of(client):
    ends = (client.getsockname(), client.getpeername())
    return Session.udp(*(f"{address}:{port}" for address, port in ends))
