# SPDX-License-Identifier: BSD-2-Clause
"""Tests that DTLS connections survive while the router changes its next hops."""

from __future__ import annotations

from typing import Final

import pytest

from pyxdp_gossip.popbox import Box, names
from pyxdp_gossip.popbox.certificate import write_certificate
from pyxdp_gossip.popbox.crowd import Client
from pyxdp_gossip.popbox.processes import python_command
from tests.box.http3.pop import change_hops, is_bound
from tests.box.kept import MakeBox
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

HOSTS: Final = 3
CLIENTS: Final = 60
PORT: Final = 5684
SERVICE: Final = {"vip": names.VIP4, "port": PORT, "protocol": "udp"}


def start_servers(box: Box) -> None:
    """Starts a DTLS server on each host."""
    write_certificate(box.folder)
    words = ("tests.box.http3.dtls", "serve", names.VIP4, str(PORT))
    for host in box.host_ids:
        argv = python_command(*words, str(host), str(box.folder))
        process = box.start_on_host(host, "dtls", argv)
        process.wait_until(lambda host=host: is_bound(box, host, PORT), "a UDP socket")


def test_dtls_connections_survive_next_hop_changes(make_box: MakeBox) -> None:
    box = make_box(hosts=HOSTS, proxy="none")
    start_servers(box)
    box.start_agents(settings={"service": [SERVICE]})
    words = ("tests.box.http3.dtls", "ask", names.VIP4, str(PORT), str(CLIENTS))
    clients = Client(box.start_on_client(1, "dtls", python_command(*words)))

    def answers() -> list[str | None]:
        clients.tell(do="ask")
        hosts: list[str | None] = clients.wait_for("answers")["hosts"]
        return hosts

    def are_known() -> bool:
        """Sends a request on each connection, and returns whether all hosts have all sessions.

        A UDP flow becomes a session, and is announced, when the server replies to it again at least
        a second later.
        """
        answers()
        return all(box.agent_stats(host)["table"]["v4"] == CLIENTS for host in box.host_ids)

    try:
        owners = answers()
        assert len(set(owners) - {None}) == HOSTS
        wait_for(are_known, "all sessions at all hosts")
        for seed in range(10):
            change_hops(box, 2, 0.0, seed)
            assert answers() == owners
    finally:
        clients.stop()
    strays = sum(box.agent_stats(host)["dataplane"]["stray_forwarded"] for host in box.host_ids)
    assert strays > CLIENTS
