# SPDX-License-Identifier: BSD-2-Clause
"""Tests the keep-alives that the daemon sends to systemd."""

import socket
import threading
from unittest.mock import Mock

import pytest

from pyxdp_gossip.agent import thread
from pyxdp_gossip.agent.runtime import status
from pyxdp_gossip.cli.run.daemon import Daemon
from tests.kernel import nodes
from tests.kernel.agent_host import WAIT_TIMEOUT_S

host, hosts = nodes.host, nodes.hosts


def test_watchdog_needs_the_agents_thread_but_no_status(host, tmp_path, monkeypatch):
    monkeypatch.setenv("NOTIFY_SOCKET", path := str(tmp_path / "notify"))
    monkeypatch.setenv("WATCHDOG_USEC", "1")
    monkeypatch.delenv("WATCHDOG_PID", raising=False)
    monkeypatch.setattr(status, "_services", Mock(side_effect=AssertionError))
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager, nodes.running(host) as node:
        manager.bind(path)
        manager.setblocking(False)
        daemon = Daemon(node, node._runner, host.config, None, Mock())
        daemon._report_state()
        ready, keep_alive, line = (manager.recv(4096) for _ in range(3))
        assert (ready, keep_alive) == (b"READY=1", b"WATCHDOG=1")
        assert line.startswith(b"STATUS=ready; 0 sessions, 0 other hosts; "), "with its problems"

        monkeypatch.setattr(thread, "CALL_TIMEOUT_S", 0.05)
        resume = threading.Event()
        node._runner.post(lambda _: resume.wait(WAIT_TIMEOUT_S))
        daemon._report_state()
        resume.set()
        with pytest.raises(BlockingIOError):
            manager.recv(4096)
