# SPDX-License-Identifier: BSD-2-Clause
"""Tests reading the services' TCP connections from the kernel, with `ss` as the oracle."""

from __future__ import annotations

import re
import socket
import struct
from collections.abc import Iterator
from contextlib import ExitStack
from ipaddress import ip_address
from typing import Any

import pytest

from tests.golden.world import CLIENTS, PORT, SERVICES, TCP_ONLY_PORT, VIPS
from tests.kernel.dataplane_fixture import HostUnderTest, host_under_test, unpacked
from tests.waiting import WAIT_TIMEOUT_S, wait_for

pytestmark = pytest.mark.slow

Pair = tuple[Any, Any]
Found = tuple[int, str, int]  # The service slot, the client's address and the client's port.
Ends = tuple[socket.socket, socket.socket]  # The client's socket and the host's socket.
LIVE = {"ESTAB", "FIN-WAIT-1", "FIN-WAIT-2", "CLOSE-WAIT", "LAST-ACK", "CLOSING"}
OTHER_PORT = 444  # No service uses this port.


class Connections:
    """The connections to a host, which stay open until the test ends."""

    def __init__(self, host: HostUnderTest, outside: Any) -> None:
        self.host = host
        self._outside = outside
        self._open = ExitStack()

    def listen(self, family: int, port: int = PORT, address: str = "") -> socket.socket:
        where = (address or str(VIPS[family]), port)
        number = socket.AF_INET if family == 4 else socket.AF_INET6

        def make() -> socket.socket:
            return socket.create_server(
                where, family=number, dualstack_ipv6=address == "::", backlog=1000
            )

        made: socket.socket = self._open.enter_context(self.host.namespace.run(make))
        return made

    def connect(self, listener: socket.socket, family: int, port: int = PORT) -> Ends:
        client = self._outside.run(
            socket.create_connection,
            (str(VIPS[family]), port),
            WAIT_TIMEOUT_S,
            (str(CLIENTS[family]), 0),
        )
        self._open.enter_context(client)
        return client, self._open.enter_context(listener.accept()[0])

    def read(self) -> list[Found]:
        records = b"".join(self.host.namespace.run(self.host.plane.reports.read_sockets))
        return sorted((event.slot, str(event.client), event.port) for event in unpacked(records))

    def shown_by_ss(self) -> list[Found]:
        """Returns the sessions that `ss` shows, omitting those with a TIME_WAIT timer."""
        found = []
        for line in self.host.namespace.exec("ss -Htano").splitlines():
            state, _receive, _send, local, remote = line.split()[:5]
            if state in LIVE and "timer:(timewait" not in line:
                address, port = ends(local)
                slot = SERVICES.get((address.version, "tcp", port))
                if slot is not None and address == VIPS[address.version]:
                    client, client_port = ends(remote)
                    found.append((slot, str(client), client_port))
        return sorted(found)

    def close(self) -> None:
        self._open.close()


def ends(text: str) -> tuple[Any, int]:
    match = re.fullmatch(r"\[?([0-9a-f.:]+?)\]?(?:%\w+)?:(\d+)", text)
    assert match, text
    address = ip_address(match[1])
    return getattr(address, "ipv4_mapped", None) or address, int(match[2])


def expected(slot: int, *pairs: Ends) -> list[Found]:
    return [(slot, *client.getsockname()[:2]) for client, _ in pairs]


@pytest.fixture
def connections(pair: Pair) -> Iterator[Connections]:
    with host_under_test(pair[0]) as host:
        made = Connections(host, pair[1])
        yield made
        made.close()


def test_read_sockets_returns_only_the_sessions_of_services(connections: Connections) -> None:
    web4, web6 = connections.listen(4), connections.listen(6)
    more, other = connections.listen(4, TCP_ONLY_PORT), connections.listen(4, OTHER_PORT)
    wanted = expected(0, *(connections.connect(web4, 4) for _ in range(3)))
    wanted += expected(2, *(connections.connect(web6, 6) for _ in range(3)))
    wanted += expected(4, connections.connect(more, 4, TCP_ONLY_PORT))
    connections.connect(other, 4, OTHER_PORT)
    assert connections.read() == sorted(wanted) == connections.shown_by_ss()


def test_ipv4_session_of_a_dual_stack_listener_is_an_ipv4_session(
    connections: Connections,
) -> None:
    both = connections.listen(6, address="::")
    four, six = connections.connect(both, 4), connections.connect(both, 6)
    assert four[1].family == socket.AF_INET6
    wanted = expected(0, four) + expected(2, six)
    assert connections.read() == wanted == connections.shown_by_ss()


def test_half_closed_sessions_are_live_and_time_wait_is_not(connections: Connections) -> None:
    web = connections.listen(4)
    passive, active = connections.connect(web, 4), connections.connect(web, 4)
    passive[0].shutdown(socket.SHUT_WR)  # The host's socket enters CLOSE_WAIT.
    active[1].shutdown(socket.SHUT_WR)  # The host's socket enters FIN_WAIT2.
    assert connections.read() == sorted(expected(0, passive, active)) == connections.shown_by_ss()
    active[0].close()  # The host's socket enters TIME_WAIT.
    wait_for(lambda: connections.read() == expected(0, passive), "the end of the other one")
    assert connections.read() == connections.shown_by_ss()


def test_closed_session_that_waits_for_the_clients_fin_is_not_live(
    connections: Connections,
) -> None:
    client, accepted = connections.connect(connections.listen(4), 4)
    accepted.close()
    client.recv(1)
    # Makes the client acknowledge the FIN without delay.
    client.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)
    shown = f"ss -Htano src {VIPS[4]}"
    wait_for(lambda: "timer:(timewait" in connections.host.namespace.exec(shown), "that state")
    assert connections.read() == [] == connections.shown_by_ss()


def test_read_sockets_returns_more_sessions_than_fit_in_one_read(connections: Connections) -> None:
    web = connections.listen(4)
    wanted = expected(0, *(connections.connect(web, 4) for _ in range(4000)))
    assert connections.read() == sorted(wanted)


def test_sockets_are_read_in_parts_as_the_iteration_proceeds(connections: Connections) -> None:
    web, host = connections.listen(4), connections.host
    pairs = [connections.connect(web, 4) for _ in range(4000)]
    parts = host.namespace.run(host.plane.reports.read_sockets)
    first = unpacked(next(parts))
    assert 0 < len(first) < len(pairs) // 4
    for client, accepted in pairs:
        accepted.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        accepted.close()
        client.close()
    assert b"".join(parts) == b""
