# SPDX-License-Identifier: BSD-2-Clause
"""Tests a direct connection whose source port conntrack has rewritten, because of a clash."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import ExitStack, closing
from typing import NamedTuple

import pytest

from pyxdp_gossip._native import LINGER
from pyxdp_gossip.agent.sessions.nat import NatEvidence, NatSessions
from pyxdp_gossip.event_records import KernelView
from tests.golden.quic import INITIAL, V1, long
from tests.golden.tunnel import flooded, tunnelled
from tests.golden.world import CLIENTS, OWN_HOST, PORT, VIPS
from tests.kernel.dataplane_fixture import (
    TCP_SLOTS,
    HostUnderTest,
    host_under_test,
    make_pair,
    own_namespaces,
    unpacked,
)
from tests.kernel.live_connection import FAMILIES, WAIT_TIMEOUT_S, listen, numbers, segment
from tests.kernel.namespaces import Namespace, connect
from tests.kernel.peer_messages import socket_query
from tests.kernel.plain_sockets import bound
from tests.kernel.udp_host import CLIENT_ID, SERVER_ID, answering_host, from_server, short
from tests.model.data_path import Entry
from tests.waiting import wait_for
from tools.needs import require_linux

pytestmark = [pytest.mark.slow, pytest.mark.linux61]

SECOND_PORT, CLIENT_PORT = 8000, 20000


class Direct(NamedTuple):
    """A direct connection, and the agent's part that follows the sessions in conntrack."""

    host: HostUnderTest
    family: int
    client: socket.socket
    server: socket.socket
    sessions: NatSessions

    def segment(self, flags: str = "A", *, seq: int = 0, ack: int = 0) -> bytes:
        """Returns the client's next segment, whose numbers are moved by `seq` and `ack`."""
        end = numbers(self.client)
        return segment(self.family, CLIENT_PORT, flags, end.write_seq + seq, end.rcv_nxt + ack)


def redirect_second_port(inside: Namespace, protocol: str) -> None:
    inside.exec("nft add table inet t")
    inside.exec("nft add chain inet t pre { type nat hook prerouting priority dstnat ; }")
    inside.exec(f"nft add rule inet t pre {protocol} dport {SECOND_PORT} dnat to :{PORT}")


def open_from(outside: Namespace, family: int, port: int) -> socket.socket:
    client = outside.run(socket.socket, FAMILIES[family])
    client.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    client.settimeout(WAIT_TIMEOUT_S)
    client.bind((str(CLIENTS[family]), CLIENT_PORT))
    client.connect((str(VIPS[family]), port))
    return client


@pytest.fixture(params=[4, 6])
def direct(request: pytest.FixtureRequest) -> Iterator[Direct]:
    """Yields a direct connection from a port that also has one to the listener through DNAT."""
    # In older kernels, early demux gives the second SYN to the first connection's socket.
    require_linux("6.7")
    family = request.param
    with own_namespaces() as make, ExitStack() as stack:
        inside, outside = make_pair(make, connect)
        redirect_second_port(inside, "tcp")
        listener = stack.enter_context(inside.run(listen, family))
        host = stack.enter_context(host_under_test(inside, plane="xdp"))
        services = {(VIPS[family], PORT): TCP_SLOTS[family]}
        sessions = stack.enter_context(closing(inside.run(NatSessions, services)))
        for port in (SECOND_PORT, PORT):
            client = stack.enter_context(open_from(outside, family, port))
            server, address = listener.accept()
            stack.enter_context(server)
            assert (address[1] == CLIENT_PORT) == (port == SECOND_PORT)
        client.sendall(b"?")
        server.sendall(server.recv(1))
        assert client.recv(1) == b"?"
        yield Direct(host, family, client, server, sessions)


def test_session_is_found_by_strays_floods_and_queries(direct: Direct) -> None:
    host, family = direct.host, direct.family
    frame, foreign = direct.segment(), direct.segment(ack=1 << 30)
    assert host.run(tunnelled(frame[14:])).ending == "delivered_stray"
    assert host.run(flooded(frame[14:])).ending == "delivered_flood"
    assert host.view(frame) is socket_query(host, frame, family) is KernelView.FULL
    assert socket_query(host, direct.segment("PA", seq=-1), family) is KernelView.FULL
    assert socket_query(host, direct.segment("PA"), family) is not KernelView.FULL
    assert host.run(flooded(foreign[14:])).ending == "flood_unknown"


def is_evidence_of_nat(record: bytes) -> bool:
    evidence = NatEvidence(ruleset=None)
    evidence.on_redirected(record)
    return bool(evidence.behind_nat)


def test_session_is_claimed_and_closed_without_putting_its_service_behind_nat(
    direct: Direct,
) -> None:
    """The entry lingers, as it does after the close of the connection through DNAT."""
    host, sessions = direct.host, direct.sessions
    host.put(CLIENTS[direct.family], CLIENT_PORT, TCP_SLOTS[direct.family], Entry(OWN_HOST, LINGER))
    assert host.run(direct.segment()).action == "pass"
    claim = host.plane.packet_events.read(1)
    assert [(event.kind, event.port) for event in unpacked(claim)] == [("CLAIM", CLIENT_PORT)]
    sessions.add(claim)
    assert not is_evidence_of_nat(claim)
    assert host.namespace.run(sessions.poll, 7) == b""
    direct.server.close()
    direct.client.close()
    ended = wait_for(lambda: sessions.read(7) or host.namespace.run(sessions.poll, 7), "the close")
    assert [event.port for event in unpacked(ended)] == [CLIENT_PORT]


def test_new_agent_reads_the_session(direct: Direct) -> None:
    sessions = direct.sessions
    records = direct.host.namespace.run(lambda: b"".join(sessions.read_all(7, pytest.fail)))
    assert [(event.kind, event.port) for event in unpacked(records)] == [("OPEN", CLIENT_PORT)]
    assert not is_evidence_of_nat(records)


def test_session_ends_with_its_vip(direct: Direct) -> None:
    """Unlike a proxy behind DNAT, the local socket gets no packets without the address."""
    stray = flooded(direct.segment()[14:])
    direct.host.plane.set_unusable(frozenset({VIPS[direct.family]}), frozenset())
    assert direct.host.run(stray).ending == "flood_unknown"


def test_udp_session_is_learned_with_the_port_of_the_client() -> None:
    """The egress program sees the reply after conntrack has restored the port."""
    with own_namespaces() as make, ExitStack() as stack:
        inside, outside = make_pair(make, connect)
        redirect_second_port(inside, "udp")
        host = stack.enter_context(answering_host(inside))
        inside.run(host.plane.attach_packets)
        server = stack.enter_context(bound(inside, VIPS[4], PORT))
        client = stack.enter_context(bound(outside, CLIENTS[4], CLIENT_PORT))
        for port in (SECOND_PORT, PORT):
            client.sendto(long(V1, INITIAL, CLIENT_ID), (str(VIPS[4]), port))
            _, address = server.recvfrom(1)
        assert address[1] != CLIENT_PORT
        stray = flooded(host.frame(short(SERVER_ID), CLIENT_PORT).payload)
        assert host.run(stray).ending == "flood_unknown"
        server.sendto(from_server(SERVER_ID), address)
        assert client.recv(1)
        assert host.run(stray).ending == "delivered_flood"
