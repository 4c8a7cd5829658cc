# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the agent keeps working while the kernel is slow to close its AF_XDP sockets."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from pyxdp_gossip import Node, XskSockets
from pyxdp_gossip.agent.dataplane.loops.loop_socket import LoopSocket
from tests.kernel.agent_host import DEVICE
from tests.waiting import WAIT_TIMEOUT_S, wait_for

pytestmark = [pytest.mark.slow, pytest.mark.linux61]


@pytest.mark.parametrize("cause", ["MTU", "borrower", "interface"])
def test_agent_gossips_while_its_sockets_close(lone_agent, monkeypatch, cause):
    """A close that does not end stands for those of very many queues."""
    space, close = lone_agent.namespace, LoopSocket.close
    is_closing, may_close = threading.Event(), threading.Event()

    def close_slowly(self):
        is_closing.set()
        may_close.wait(WAIT_TIMEOUT_S)
        close(self)

    monkeypatch.setattr(LoopSocket, "close", close_slowly)
    monkeypatch.setattr("pyxdp_gossip.afxdp.borrower.AGENT_WAIT_S", WAIT_TIMEOUT_S)
    change = {
        "MTU": lambda: space.ip(f"link set {DEVICE} mtu 3000"),
        "borrower": lambda: space.run(lambda: XskSockets.open(DEVICE, udp=9).close()),
        "interface": lambda: space.ip(f"link del {DEVICE}"),
    }[cause]
    node = Node(lone_agent.config)
    space.run(node.start)
    try:
        wait_for(lambda: node.report()["mode"] == "copy", "the loops")
        with ThreadPoolExecutor(1) as thread:
            changed = thread.submit(change)
            assert is_closing.wait(WAIT_TIMEOUT_S)
            before = node.report()
            assert before["mode"] == "xdp"
            wait_for(lambda: node.report()["socket"] != before["socket"], "a heartbeat")
            may_close.set()
            changed.result()
        if cause != "interface":
            wait_for(lambda: node.report()["mode"] == "copy", "the new loops")
    finally:
        may_close.set()
        node.stop()
