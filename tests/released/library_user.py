# SPDX-License-Identifier: BSD-2-Clause
"""Uses an agent through the public library, of whichever version Python imports.

The arguments are a function's name and the configuration of host 1. Each function prints "ready"
when the test should act. `tests/kernel/node/test_mixed_versions.py` limits the time.
"""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import Callable

import pyxdp_gossip as xg

SESSION = xg.Session.udp("203.0.113.9:51000", "198.51.100.1:443")
POLL_S = 0.01


def wait_until(is_done: Callable[[], object]) -> None:
    while not is_done():
        time.sleep(POLL_S)


def is_join(event: object) -> bool:
    return isinstance(event, xg.MemberChanged) and event.state is xg.MemberState.ALIVE


def remote_node(config: str) -> None:
    """Uses each member of `RemoteNode` and `RemoteClaims`, while host 2 joins."""
    with xg.RemoteNode(config) as node:
        assert (node.host_id, node.wait_synced(), node.members()) == (1, True, {})
        before, events = node.stats(), node.events()
        print("ready")
        assert next(filter(is_join, events)).host == 2
        wait_until(lambda: node.members() == {2: xg.MemberState.ALIVE})
        wait_until(lambda: node.stats().since(before).frames > 0)
        assert node.stats().services[SESSION.service] == xg.ServiceCounts(0, 0)
        assert xg.Status.__required_keys__ <= node.status().keys()

        for claims, port in (node, 1), (xg.RemoteClaims(config), 2):
            session = xg.Session.udp(("203.0.113.10", port), "198.51.100.1:443")
            claims.claim(session)
            wait_until(lambda session=session: node.owner(session) == 1)
            assert [found for found, _ in node.find(session.client, port)] == [session]
            claims.release(session)
            assert all(record.is_closed for _, record in node.find(session.client, port))
        try:
            node.owner("udp 203.0.113.9:1 -> 198.51.100.1:53")
        except xg.ConfigError:
            pass
        else:
            raise AssertionError("the agent has no such service")

        for persist in False, True:
            node.drain(persist=persist)
            assert (node.is_ready, node.is_draining) == (False, True)
            node.undrain()
            assert (node.is_ready, node.is_draining) == (True, False)


def async_remote_node(config: str) -> None:
    """Uses each member of `AsyncRemoteNode`, while host 2 joins."""

    async def use() -> None:
        async with xg.RemoteNode(config) as node:
            assert (node.host_id, await node.wait_synced(), await node.members()) == (1, True, {})
            events = node.events()
            print("ready")
            assert (await anext(event async for event in events if is_join(event))).host == 2
            assert SESSION.service in (await node.stats()).services
            assert [member["host"] for member in (await node.status())["members"]] == [2]
            node.claim(SESSION)
            while await node.owner(SESSION) != 1:
                await asyncio.sleep(POLL_S)
            assert [found for found, _ in await node.find(SESSION.client)] == [SESSION]
            await node.release(SESSION)
            await node.drain()
            assert (node.is_ready, node.is_draining) == (False, True)
            await node.undrain()
            assert (node.is_ready, node.is_draining) == (True, False)

    asyncio.run(use())


def borrower(config: str) -> None:
    """Borrows the agent's queues, receives a datagram through AF_XDP, and returns the queues."""
    node = xg.RemoteNode(config)
    with xg.UdpSocket.open("xg0", 53) as server:
        assert node.status()["forwarding"] == "xdp"
        print("ready")
        assert bytes(next(server.sockets.packets())).endswith(b"question")
    wait_until(lambda: node.status()["forwarding"] == "copy")


if __name__ == "__main__":
    print(xg.__file__)
    globals()[sys.argv[1]](sys.argv[2])
