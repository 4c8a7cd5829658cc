# SPDX-License-Identifier: BSD-2-Clause
"""Tests packet by packet that no connection breaks, with agents and with the BPF programs alone."""

import threading
import time
from collections.abc import Iterator
from contextlib import closing

import pytest

from pyxdp_gossip.popbox import Box
from pyxdp_gossip.popbox.crowd import Crowd
from tests.box.host_commands import set_tcp_syncookies
from tests.box.kept import KeepPop
from tests.box.pop import (
    AGENTS,
    NO_AGENT,
    RunningPop,
    assert_nothing_broke,
    change_hops,
    nothing_misdelivered,
)
from tests.box.sockets import VIPS
from tests.box.traffic import Connection, RawClient, hide_raw_ports, lost, new_port, session_of
from tests.waiting import WAIT_TIMEOUT_S, wait_for

pytestmark = [pytest.mark.slow, pytest.mark.linux61]

DELIVERED = ("delivered_stray", "delivered_flood")
SHORT_CONNECTIONS = 2000
SHORT_THREADS = 4
PAUSES_S = (0.05, 0.1)  # The pauses between next-hop changes alternate between these values.


@pytest.fixture(
    params=[
        (NO_AGENT, 4),
        pytest.param((NO_AGENT, 6), marks=pytest.mark.full),
        (AGENTS, 6),
        pytest.param((AGENTS, 4), marks=pytest.mark.full),
    ],
    ids=["no agent-IPv4", "no agent-IPv6", "agents-IPv6", "agents-IPv4"],
)
def pop(request: pytest.FixtureRequest, keep_pop: KeepPop) -> RunningPop:
    """Returns three hosts with or without agents. The crowd uses the VIP of the chosen family."""
    mode, family = request.param
    made = keep_pop(mode, ipv6=family == 6)
    hide_raw_ports(made.box)
    return made


@pytest.fixture
def family(pop: RunningPop) -> int:
    return 6 if pop.box.vip == VIPS[6] else 4


@pytest.fixture
def client(pop: RunningPop, family: int) -> Iterator[RawClient]:
    """Yields a raw client that has not connected yet, on a port that no other test uses."""
    with RawClient(pop.box, new_port(), family) as made:
        yield made


def established(box: Box, port: int) -> list[int]:
    """Returns the hosts whose kernel has an established socket for a client port."""
    show = ["ss", "-Htn", "state", "established", "dport", "=", f":{port}"]
    return [host for host in box.host_ids if box.run_in(box.host_namespace(host), show).strip()]


def test_connections_survive_drastic_next_hop_changes(pop: RunningPop, family: int) -> None:
    flooded = pop.count_all("miss_flooded")
    delivered = pop.count_all(*DELIVERED)
    with nothing_misdelivered(pop.box), Crowd(pop.box, connections=60, seed=family) as crowd:
        crowd.wait_ready()
        change_hops(pop.box, 6, family, crowd)
        assert_nothing_broke(crowd.finish())
    assert pop.count_all(*DELIVERED) - delivered > 100
    if pop.mode == NO_AGENT:
        assert pop.count_all("miss_flooded") - flooded > 100
        assert pop.count_all("stray_forwarded", "passed_own", "passed_unowned") == 0


class ShortConnections:
    """Opens connections of one request each, one after another, in a few threads."""

    def __init__(self, box: Box, family: int) -> None:
        self.failures: list[str] = []
        self.done = 0
        self._box, self._family = box, family
        share = SHORT_CONNECTIONS // SHORT_THREADS
        self._threads = [
            threading.Thread(target=self._work, args=(share, number % 2 == 0))
            for number in range(SHORT_THREADS)
        ]
        for thread in self._threads:
            thread.start()

    def _work(self, count: int, server_closes: bool) -> None:
        for _ in range(count):
            try:
                with closing(Connection(self._box, self._family, port=0)) as connection:
                    connection.connect().ask(close=server_closes)
            except (OSError, AssertionError) as error:
                self.failures.append(repr(error))
            self.done += 1

    def running(self) -> bool:
        return any(thread.is_alive() for thread in self._threads)


def test_short_connections_survive_continuous_next_hop_changes(
    pop: RunningPop, family: int
) -> None:
    orders = ([1, 2, 3], [3, 1, 2], [2, 3], [2, 3, 1], [1, 3])
    delivered = pop.count_all(*DELIVERED)
    with nothing_misdelivered(pop.box):
        changes = 0
        while changes <= 2:  # On a busy machine, the connections may end before the third change.
            short = ShortConnections(pop.box, family)
            while short.running():
                pop.box.set_next_hops(orders[changes % len(orders)])
                time.sleep(PAUSES_S[changes % 2])
                changes += 1
            assert short.failures == []
    assert pop.count_all(*DELIVERED) > delivered


def test_syn_sent_to_two_hosts_opens_one_connection(pop: RunningPop, client: RawClient) -> None:
    box = pop.box
    with nothing_misdelivered(box):
        box.set_next_hops([1])
        client.send("S")
        first = client.expect_synack()
        box.set_next_hops([2])
        client.send_again("S", back=1)
        # Host 1 retransmits its own SYN-ACK after a second.
        wait_for(lambda: client.expect_synack().seq != first.seq, "the SYN-ACK of host 2")
        delivered = pop.count(1, "delivered_flood")
        client.accept(first)
        client.send("A")
        assert client.ask() == 1
        assert pop.count(1, "delivered_flood") > delivered
        assert established(box, client.port) == [1]


def test_syn_retransmitted_to_another_host_opens_one_connection(
    pop: RunningPop, family: int
) -> None:
    box = pop.box
    box.set_next_hops([1])
    connection = Connection(box, family)
    no_synack = "tcp sport 80 tcp flags & (syn | ack) == syn | ack"
    before = box.observed().syn_acks
    connection.socket.setblocking(False)
    with lost(box, box.client_namespace(1), "input", no_synack):
        assert connection.socket.connect_ex((VIPS[family], box.port)) != 0
        wait_for(lambda: box.observed().syn_acks > before, "host 1 has answered")
        box.set_next_hops([2])
    connection.socket.settimeout(WAIT_TIMEOUT_S)
    with nothing_misdelivered(box):
        wait_for(lambda: _is_connected(connection), "connected")
        owner = connection.ask()
        box.set_next_hops([3])
        assert connection.ask() == owner
        assert established(box, connection.port) == [owner]
        connection.close()


def _is_connected(connection: Connection) -> bool:
    try:
        connection.socket.getpeername()
    except OSError:
        return False
    return True


def test_last_fin_may_arrive_at_another_host(
    pop: RunningPop, client: RawClient, family: int
) -> None:
    box = pop.box
    with nothing_misdelivered(box):
        box.set_next_hops([1])
        client.connect()
        session = session_of(client.port, family)
        # Wait first: an OPEN and its CLOSE in the same batch cancel out, and are not announced.
        pop.wait_owner(session, 1)
        assert client.ask(close=True) == 1
        client.expect_fin()
        pop.wait_lingering(session)
        delivered = pop.count(1, *DELIVERED)
        box.set_next_hops([2])
        client.send("FA")
        client.expect_ack()
        box.set_next_hops([3])
        # Retransmit the FIN as if its ACK was lost. The socket is in TIME_WAIT by now.
        client.send_again("FA", back=1)
        client.expect_ack()
        assert pop.count(1, *DELIVERED) == delivered + 2


@pytest.mark.parametrize("closer", ["client", "server"])
def test_client_port_can_be_reused_at_once_on_another_host(
    pop: RunningPop, client: RawClient, family: int, closer: str
) -> None:
    box = pop.box
    session = session_of(client.port, family)
    with nothing_misdelivered(box):
        box.set_next_hops([1])
        client.connect()
        assert client.ask(close=closer == "server") == 1
        if closer == "server":
            client.expect_fin()
            client.send("FA")
            client.expect_ack()
        else:
            client.send("FA")
            client.expect_fin()
        with RawClient(box, client.port, family) as again:
            again.seq = client.seq + 100000 & 0xFFFFFFFF
            box.set_next_hops([2])
            again.connect()
            owner = again.ask()
            pop.wait_owner(session, owner)
            delivered = pop.count_all(*DELIVERED)
            for hop in (3, 1, 2):
                box.set_next_hops([hop])
                assert again.ask() == owner
            assert pop.count_all(*DELIVERED) > delivered
            if pop.mode == NO_AGENT:
                assert owner == 2


def test_vanished_client_can_reconnect_from_the_same_port(pop: RunningPop, family: int) -> None:
    box = pop.box
    box.set_next_hops([1])
    first = Connection(box, family).connect()
    assert first.ask() == 1
    port = first.port
    session = session_of(port, family)
    pop.wait_owner(session, 1)
    with lost(box, box.client_namespace(1), "output", f"tcp sport {port}"):
        first.vanish()
    box.set_next_hops([2])
    with nothing_misdelivered(box):
        again = Connection(box, family, port=port).connect()
        owner = again.ask()
        pop.wait_owner(session, owner)
        for hop in (1, 3, 2):
            box.set_next_hops([hop])
            assert again.ask() == owner
        again.close()
    if pop.mode == NO_AGENT:
        assert owner == 2, "host 2 was not told of the stale socket"


def test_stale_socket_does_not_answer_for_a_newer_connection(
    pop: RunningPop, client: RawClient, family: int
) -> None:
    box = pop.box
    session = session_of(client.port, family)
    box.set_next_hops([1])
    client.connect()
    assert client.ask() == 1
    pop.wait_owner(session, 1)
    if pop.mode == AGENTS:  # Simulate that host 2 never received the announcement.
        pop.forget(2, session)
    with nothing_misdelivered(box), RawClient(box, client.port, family) as newer:
        box.set_next_hops([2])
        newer.connect()
        assert newer.ask() == 2
        assert established(box, client.port) == [1, 2]
        pop.wait_owner(session, 2)
        delivered = pop.count(2, *DELIVERED)
        for hop in (1, 3, 1):
            box.set_next_hops([hop])
            assert newer.ask() == 2
        assert pop.count(2, *DELIVERED) >= delivered + 3


@pytest.fixture(params=[0, 2], ids=["a half-open socket", "a SYN cookie"])
def cookies(pop: RunningPop, request: pytest.FixtureRequest) -> Iterator[int]:
    """Turns SYN cookies on or off on host 1, and yields 1 if they are on and 0 otherwise.

    The other hosts have cookies off. All namespaces share the kernel's secret, so these hosts would
    accept the cookies of host 1 too.
    """
    for host, value in ((1, request.param), (2, 0), (3, 0)):
        set_tcp_syncookies(pop.box, host, value)
    yield request.param // 2
    for host in (1, 2, 3):
        set_tcp_syncookies(pop.box, host, 1)  # This is the kernel's default.


def cookies_received(box: Box, host: int) -> int:
    """Returns how many connections a host's kernel has opened from a SYN cookie."""
    rows = box.run_in(box.host_namespace(host), ["cat", "/proc/net/netstat"]).splitlines()
    return int(dict(zip(rows[0].split(), rows[1].split(), strict=True))["SyncookiesRecv"])


def test_last_ack_of_the_handshake_may_arrive_at_another_host(
    pop: RunningPop, client: RawClient, family: int, cookies: int
) -> None:
    box = pop.box
    before = cookies_received(box, 1)
    with nothing_misdelivered(box):
        box.set_next_hops([1])
        client.send("S")
        client.accept(client.expect_synack())
        pop.confine_cookie(session_of(client.port, family), 1)
        delivered = pop.count(1, "delivered_flood")
        box.set_next_hops([2])
        client.send("A")
        wait_for(lambda: established(box, client.port) == [1], "established")
        assert pop.count(1, "delivered_flood") > delivered
        assert cookies_received(box, 1) == before + cookies
        assert client.ask() == 1
