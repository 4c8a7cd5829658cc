# SPDX-License-Identifier: BSD-2-Clause
"""Runs the same tests against a `Node`, and against a `RemoteNode` beside `pyxdp-gossip run`."""

import asyncio
import inspect
import select
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from ipaddress import ip_address

import pytest

import pyxdp_gossip as xg
from pyxdp_gossip.api.sessions import Found
from pyxdp_gossip.api.status import MemberStatus, ProblemStatus, ServiceStatus
from tests.kernel import nodes
from tests.kernel.nodes import QUIC4, QUIC6
from tests.waiting import WAIT_TIMEOUT_S, wait_for

pytestmark = [pytest.mark.slow, pytest.mark.linux61]

hosts = nodes.hosts
OTHER_SERVICE = "udp 203.0.113.9:1 -> 198.51.100.1:53"
METHODS = "members stats status wait_synced owner find events drain undrain claim release"


@pytest.fixture(params=["Node", "RemoteNode"])
def node(request, hosts):
    if request.param == "Node":
        with nodes.running(hosts[0]) as embedded:
            yield embedded
    else:
        with xg.RemoteNode(hosts[0].config) as remote:
            hosts[0].start_synced()
            yield remote


@pytest.mark.needs
@pytest.mark.parametrize("pair", [(xg.Node, xg.RemoteNode), (xg.AsyncNode, xg.AsyncRemoteNode)])
def test_methods_have_the_same_signatures(pair):
    for name in METHODS.split():
        one, other = (getattr(kind, name) for kind in pair)
        expected = str(inspect.signature(one))
        if name == "drain":  # Only a RemoteNode's drain is persistent by default.
            expected = expected.replace("= False", "= True")
        assert str(inspect.signature(other)) == expected
        assert inspect.iscoroutinefunction(one) == inspect.iscoroutinefunction(other)


def test_members_events_status_and_a_drain(node, hosts):
    assert (node.host_id, node.wait_synced(), node.members()) == (1, True, {})
    events = node.events()
    with nodes.running(hosts[1]) as peer:
        assert select.select([events], [], [], WAIT_TIMEOUT_S)[0]
        joined = next(event for event in events if isinstance(event, xg.MemberChanged))
        assert (joined.host, joined.address) == (2, ip_address(hosts[1].address))
        nodes.wait_for_state(node, 2, xg.MemberState.ALIVE)
        status = node.status()
        assert status["members"][0]["tunnel_port"] == joined.tunnel_port
        with xg.RemoteNode(hosts[0].config) as late:
            assert late.events().next_event() == replace(joined, state=xg.MemberState.ALIVE)
        for kind, value in [
            (xg.Status, status),
            (MemberStatus, status["members"][0]),
            (ProblemStatus, status["problems"][0]),
            *((ServiceStatus, service) for service in status["services"]),
        ]:
            assert kind.__required_keys__ <= value.keys() <= kind.__annotations__.keys()
        for persist in False, True:
            assert (node.is_ready, node.is_draining) == (True, False)
            node.drain(persist=persist)
            assert (node.is_ready, node.is_draining) == (False, True)
            assert (hosts[0].folder / "control.draining").exists() == persist
            nodes.wait_for_state(peer, 1, xg.MemberState.DRAINING)
            node.undrain()
    assert any(getattr(event, "state", None) is xg.MemberState.LEFT for event in events)


def test_claims_lookups_statistics_and_their_errors(node, hosts):
    for session in QUIC4, QUIC6:
        assert (node.owner(session), node.find(session.client, session.client_port)) == (None, [])
        node.claim(str(session))
        wait_for(lambda session=session: node.owner(session) == 1, "the claim")
        assert node.find(str(session.client)) == [(session, Found(1, is_closed=False))]
        node.release(session)
        assert all(record.is_closed for _, record in node.find(session.client, session.client_port))
    for call in node.owner, node.claim, node.release:
        with pytest.raises(xg.ConfigError, match="not a service"):
            call(OTHER_SERVICE)
    for call, argument, text in [
        (node.owner, "203.0.113.9", "use find"),
        (node.claim, "203.0.113.9:1 -> 198.51.100.1:80", "only UDP"),
        (node.find, "nobody", "nobody"),
    ]:
        with pytest.raises(ValueError, match=text):
            call(argument)

    before = node.stats()
    with hosts[1].namespace.run(socket.socket, socket.AF_INET, socket.SOCK_DGRAM) as sender:
        sender.sendto(b"", (hosts[0].address, 9))
    wait_for(lambda: node.stats().since(before).passed_no_service, "the datagram")
    assert before.services[QUIC6.service] == xg.ServiceCounts(0, 0)
    assert {service.forward for service in before.services} == {"on"}


@pytest.mark.parametrize("kind", [xg.Node, xg.RemoteNode])
def test_async_node_works_while_the_default_executor_is_full(kind, hosts):
    async def use():
        async with asyncio.timeout(WAIT_TIMEOUT_S), kind(hosts[0].config) as node:
            assert await node.wait_synced()
            events = node.events()
            hosts[0].namespace.ip(f"link set {nodes.DEVICE} down")
            while await anext(events) != xg.InterfaceChanged(nodes.DEVICE, xg.InterfaceState.DOWN):
                pass
            node.claim(QUIC4)
            await node.drain()
            assert (node.host_id, node.is_ready, node.is_draining) == (1, False, True)
            assert (await node.owner(QUIC4), await node.members()) == (1, {})
        async for _ in events:  # The stream ends with the block.
            pass

    async def main():
        loop, is_done = asyncio.get_running_loop(), threading.Event()
        loop.set_default_executor(ThreadPoolExecutor(1))
        loop.run_in_executor(None, is_done.wait)
        try:
            await use()
        finally:
            is_done.set()

    if kind is xg.RemoteNode:
        hosts[0].start_synced()
    hosts[0].namespace.run(lambda: asyncio.run(main()))
