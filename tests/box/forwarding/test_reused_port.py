# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a client that reuses a port is served by the host that the router chooses.

That is also what happens without agents. The state of the previous owner must not matter.
"""

from __future__ import annotations

import signal
import sys
from contextlib import closing

import pytest

from pyxdp_gossip.popbox import Box, names
from pyxdp_gossip.popbox.processes import Process, is_listening
from tests.box.kept import MakeBox
from tests.box.pop import AGENTS, RunningPop
from tests.box.traffic import Connection, scaled_by_load, session_of

PORT = 40001

# The server sends the host's id on each connection. It closes first, as soon as the client sends a
# byte, so the host's socket enters TIME_WAIT.
SERVE = """
import socket, sys
listener = socket.create_server((sys.argv[1], int(sys.argv[2])), backlog=64)
while True:
    connection, _ = listener.accept()
    connection.sendall(sys.argv[3].encode())
    connection.recv(1)
    connection.close()
"""
SOON_S = 5.0  # The time within which a client must be served.


def serve(box: Box, host: int) -> Process:
    """Starts the server on a host, and waits until it listens."""
    argv = [sys.executable, "-c", SERVE, names.VIP4, str(names.VIP_PORT), str(host)]
    process = box.start_on_host(host, "server", argv)
    process.wait_until(lambda: is_listening(process.pid, names.VIP_PORT), "listening")
    return process


def ask(pop: RunningPop) -> int:
    """Connects from PORT, closes once all tables have the session, and returns the owner."""
    connection = Connection(pop.box, port=PORT)
    connection.socket.settimeout(scaled_by_load(SOON_S))
    with closing(connection.connect()):
        host = int(connection.socket.recv(16))
        pop.wait_owner(session_of(PORT), host)
        connection.socket.sendall(b".")
        assert connection.socket.recv(16) == b""
    return host


@pytest.mark.full
@pytest.mark.parametrize("proxy_ends", [True, False], ids=["proxy ended", "proxy drains"])
def test_reused_port_is_served_by_any_host(make_box: MakeBox, proxy_ends: bool) -> None:
    box = make_box(hosts=3, proxy="none")
    servers = {host: serve(box, host) for host in box.host_ids}
    pop = RunningPop(box, AGENTS)
    try:
        old = ask(pop)
        pop.wait_lingering(session_of(PORT))
        others = [host for host in box.host_ids if host != old]
        box.set_next_hops(others)
        if proxy_ends:
            servers[old].stop(signal.SIGTERM)
        assert ask(pop) in others
    finally:
        pop.close()
