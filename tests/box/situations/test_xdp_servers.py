# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the example proxy and the README's server keep their clients in a POP."""

import re
import socket
import sys
from contextlib import ExitStack, suppress
from dataclasses import replace

import pytest

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.agents import init_settings
from tests.box.control import request
from tests.box.situations.catalogue import SITUATIONS
from tests.box.situations.stage import play
from tests.box.situations.xdp_events import wait_until_joined
from tests.box.sockets import inside
from tests.waiting import WAIT_TIMEOUT_S, wait_for
from tools.paths import ROOT

README_PORT = 4000
CLIENTS = 12
ROUNDS = 10  # A busy client's first three replies take the stack, and the others AF_XDP.


@pytest.mark.slow
@pytest.mark.usefixtures("no_box")
def test_example_proxy_keeps_its_clients_through_changes_and_a_drain():
    situation = replace(SITUATIONS["AF_XDP: proxy with a node, IPv4"], mix=(), settle_s=1)
    assert play(situation, has_agents=True).unmet == []


def start_readme_server(box, host):
    [program] = re.findall(r"```python\n(.*?)```", (ROOT / "README.md").read_text(), re.DOTALL)
    service = {"vip": names.VIP4, "port": README_PORT, "protocol": "udp"}
    folder = box.host_folder(host)
    box.agent(host).configure({**init_settings(), "service": [service]})
    (folder / "pop.toml").symlink_to(box.agent(host).config)
    argv = ["env", "-C", str(folder), sys.executable, "-c", program]
    return box.start_on_host(host, "server", argv)


def host_of(client, number):
    """Sends a numbered request until it is echoed, and returns the host that the reply names."""

    def exchange():
        with suppress(TimeoutError, ConnectionRefusedError):
            client.send(b"%d" % number)
            while not (found := re.fullmatch(rb"host (\d+): %d" % number, client.recv(64))):
                pass  # This was the reply to a retransmission of an earlier request.
            return int(found[1])

    return wait_for(exchange, "a reply")


def test_readme_server_keeps_its_clients_through_a_change_of_next_hops(make_box):
    box = make_box(hosts=2, proxy="none")
    for host, server in [(host, start_readme_server(box, host)) for host in box.host_ids]:
        control = box.host_folder(host) / "control.sock"
        server.wait_until(control.exists, "the node", WAIT_TIMEOUT_S)
    wait_until_joined(box)
    with ExitStack() as stack:
        with inside(box.client_namespace(1)):
            sockets = [socket.socket(type=socket.SOCK_DGRAM) for _ in range(CLIENTS + 1)]
        for one in sockets:
            stack.enter_context(one).connect((names.VIP4, README_PORT))
            one.settimeout(1)
        newcomer, *clients = sockets
        box.set_next_hops([1])

        def are_sessions():
            assert {host_of(client, 0) for client in clients} == {1}
            return request(box, 2, "status")["members"][0]["sessions"] == CLIENTS

        wait_for(are_sessions, "the sessions", poll_s=0.3)
        box.set_next_hops([2])
        assert host_of(newcomer, 0) == 2
        assert {host_of(one, number) for number in range(1, ROUNDS) for one in clients} == {1}
