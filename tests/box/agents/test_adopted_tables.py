# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a restarted agent forwards by the adopted table while the other agents are frozen."""

import pytest

from pyxdp_gossip.popbox import Box
from pyxdp_gossip.session import Session
from tests.box.kept import KeepPop
from tests.box.pop import nothing_misdelivered
from tests.box.traffic import Connection, session_of
from tests.waiting import wait_for

FORWARDED = ("stray_forwarded",)
FLOODED = ("miss_flooded", "misdirected_flooded")


class Client:
    """One connection, with its owner and its session."""

    def __init__(self, box: Box, host: int, family: int) -> None:
        box.set_next_hops([host])
        self.connection = Connection(box, family).connect()
        self.host = host
        self.session: Session = session_of(self.connection.port, family)

    def ask(self) -> None:
        """Sends a request, and asserts that the owner replies."""
        assert self.connection.ask() == self.host

    def end(self, box: Box) -> None:
        """Aborts the connection while its packets reach the owner, whose socket closes at once."""
        box.set_next_hops([self.host])
        self.connection.vanish()


def opened(box: Box, *hosts: int) -> list[Client]:
    """Opens an IPv4 and an IPv6 connection to each of the hosts."""
    clients = [Client(box, host, family) for host in hosts for family in (4, 6)]
    for client in clients:
        box.set_next_hops([client.host])
        client.ask()
    return clients


def established(box: Box, host: int) -> int:
    """Returns the number of established service sockets in a host's kernel."""
    show = ["ss", "-Htn", "state", "established", "sport", "=", ":80"]
    return len(box.run_in(box.host_namespace(host), show).splitlines())


@pytest.mark.full
def test_restarted_agent_forwards_by_the_adopted_table_while_peers_are_frozen(
    keep_pop: KeepPop,
) -> None:
    pop = keep_pop()
    box = pop.box
    with nothing_misdelivered(box):
        kept = opened(box, 1, 2, 3)
        ended = opened(box, 1, 2, 3)
        for client in kept + ended:
            pop.wait_owner(client.session, client.host)
        before = {host: established(box, host) for host in box.host_ids}

        box.kill_agent(1)
        for host in (2, 3):
            box.freeze_agent(host)
        for client in ended:
            client.end(box)
        for host in box.host_ids:
            wait_for(
                lambda host=host: established(box, host) == before[host] - 2,
                f"the sockets of host {host} end",
            )
        box.set_next_hops([1])
        strays = [client for client in kept if client.host != 1]
        forwarded, flooded = pop.count(1, *FORWARDED), pop.count(1, *FLOODED)
        agent = box.agent(1)
        agent.spawn(pop.settings)
        rounds = 0
        while not agent.ready.exists() or rounds < 3:
            for client in strays:
                client.ask()
            rounds += 1
        agent.wait_ready()
        assert "maps adopted" in agent.log.read_text()
        pop.reopen(1)
        assert pop.count(1, *FORWARDED) >= forwarded + rounds * len(strays)
        assert pop.count(1, *FLOODED) == flooded, "its table knows their owners"

        for client in kept:
            entry = pop.maps(1).entry(client.session)
            assert entry is not None
            assert entry.owner == client.host
        for client in ended:
            entry = pop.maps(1).entry(client.session)
            assert (entry and entry.owner) == (None if client.host == 1 else client.host)
        for host in (2, 3):
            assert box.agent_stats(1)["members"][str(host)] == "silent"

        for host in (2, 3):
            box.thaw_agent(host)
        for client in ended:
            pop.wait_owner(client.session, None)
        for client in kept:
            pop.wait_owner(client.session, client.host)
        for client in strays:
            client.ask()
        assert pop.count(1, *FLOODED) == flooded
        for client in kept:
            client.connection.close()
