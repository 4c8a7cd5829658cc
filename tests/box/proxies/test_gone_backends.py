# SPDX-License-Identifier: BSD-2-Clause
"""Tests which clients are reset after an orchestrator has reported their pod as gone."""

import signal
import socket
import sys
from contextlib import ExitStack, closing

import pytest

from pyxdp_gossip.popbox.agents import init_settings
from tests.box.proxies.container import ADDRESS, ask, publish
from tests.box.traffic import Connection

pytestmark = pytest.mark.slow

CLIENTS = 10
NODE = f"""
import signal, sys, pyxdp_gossip as xg
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
with xg.Node(sys.argv[1]) as node:
    node.wait_synced(60)
    print("has joined", flush=True)
    while signal.sigwait([signal.SIGUSR1]):
        node.set_backends(gone="{ADDRESS}", unserved=())
"""


def ask_once(client):
    """Leaves no delayed acknowledgement behind, so that the client sends nothing more."""
    owner = ask(client)
    client.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)
    return owner


@pytest.mark.parametrize("pod_lives", [False, True], ids=["removed", "outside its Service"])
def test_only_clients_that_another_host_has_forwarded_are_reset(make_box, pod_lives):
    """The forwarded clients only receive from then on, like downloads."""
    box = make_box(hosts=2, proxy="none")
    publish(box, 1)
    box.agent(1).configure(init_settings())
    node = box.start_on_host(1, "node", [sys.executable, "-c", NODE, str(box.agent(1).config)])
    box.start_agents([2], init_settings())
    node.wait_until(lambda: "has joined" in node.log_tail(), "its join")
    box.set_next_hops([1])
    with ExitStack() as stack:
        clients = [stack.enter_context(closing(Connection(box).connect())) for _ in range(CLIENTS)]
        idle, forwarded = clients[::2], clients[1::2]
        assert set(map(ask_once, clients)) == {1}
        box.set_next_hops([2])
        assert set(map(ask_once, forwarded)) == {1}
        if not pod_lives:
            box.shell(1, "ip link del c0")
        node.send(signal.SIGUSR1)
        for client in forwarded:
            with pytest.raises(ConnectionResetError):
                client.socket.recv(1)
        box.set_next_hops([1])
        if pod_lives:
            assert set(map(ask, idle)) == {1}
