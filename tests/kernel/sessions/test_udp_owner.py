# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a UDP client is served where it arrives if it has no owner that can serve it."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from typing import Any, Final

import pytest

from pyxdp_gossip._native import RESET_ON_RETRANSMIT
from pyxdp_gossip.event_records import KernelView
from pyxdp_gossip.session import Service
from tests.golden.packets import encapsulated
from tests.golden.quic import HANDSHAKE, INITIAL, V1, V2, ZERO_RTT, long
from tests.golden.tunnel import (
    CONFIRM_MARK,
    FLOOD_MARK,
    HOP_MARK,
    NO_AGENT_MARK,
    UNKNOWN_ID_MARK,
    flooded,
    tunnelled,
)
from tests.golden.world import CLIENTS, FLOOD, OWN_HOST, PEER, PORT, ROUTES, VIPS, State
from tests.kernel import udp_host
from tests.kernel.dataplane_fixture import Pair, make_pair
from tests.kernel.namespaces import Namespace, connect
from tests.kernel.plain_sockets import bound
from tests.kernel.sessions.conntrack_table import flush_conntrack
from tests.kernel.udp_host import (
    CLIENT_ID,
    ID_INTERVAL_S,
    SERVER_ID,
    SLOT,
    Answering,
    answering_host,
    from_server,
    short,
)
from tests.model.data_path import Entry
from tests.server_probe import ServerProbe

loaded, answering = udp_host.loaded, udp_host.answering

CLAIM_DELAY_S: Final = 0.4  # XG_CLAIM_DELAY_NS of csrc/packet/reset_rules.h
DATAGRAM: Final = short(SERVER_ID)
SERVER_PORT: Final = 8443  # The server's port behind the NAT rule.


def owned_by_peer(host: Answering) -> int:
    """Returns the port of a new client whose session the table assigns to the peer."""
    port = host.new_client()
    host.put(CLIENTS[4], port, SLOT, Entry(PEER))
    return port


def check_fails_open(host: Answering, port: int, payload: Callable[[], bytes]) -> None:
    """Asserts that the client's datagrams are flooded for the claim delay, and then passed."""
    for _ in range(8):
        assert host.arrives(payload(), port) == "miss_flooded"
        host.clock.advance(CLAIM_DELAY_S / 8)
    assert [host.arrives(payload(), port) for _ in range(3)] == ["passed_unowned"] * 3


# ---- no host claims the client ----


@pytest.mark.parametrize("alive", [True, False], ids=["agent alive", "agent dead"])
@pytest.mark.parametrize("varies", [False, True], ids=["same bytes", "other bytes"])
def test_unclaimed_client_is_flooded_and_then_passed(
    answering: Answering, alive: bool, varies: bool
) -> None:
    answering.set_agent(alive)
    source = random.Random(9000)
    check_fails_open(
        answering,
        answering.new_client(),
        lambda: short(source.randbytes(20)) if varies else DATAGRAM,
    )
    assert answering.arrives(DATAGRAM, answering.new_client()) == "miss_flooded"


def test_unclaimed_client_is_flooded_again_but_never_twice_in_a_row(answering: Answering) -> None:
    port, endings = answering.new_client(), []
    check_fails_open(answering, port, lambda: DATAGRAM)
    for _ in range(32):
        answering.clock.advance(CLAIM_DELAY_S / 8)
        endings.append(answering.arrives(DATAGRAM, port))
    passed, flood = ["passed_unowned"], ["miss_flooded"]
    assert endings == passed * 7 + flood + passed * 17 + flood + passed * 6, "the pauses double"


def test_client_of_a_failed_owner_is_passed_with_reset_on_retransmit(answering: Answering) -> None:
    port, owners = owned_by_peer(answering), answering.plane.owners
    owners.lose(PEER)
    owners.set_fate(PEER, RESET_ON_RETRANSMIT)
    try:
        check_fails_open(answering, port, lambda: DATAGRAM)
    finally:
        owners.regain(PEER)
    assert answering.arrives(DATAGRAM, port) == "stray_forwarded"


def test_client_of_an_active_owner_without_a_template_stays_flooded(
    answering: Answering,
) -> None:
    assert answering.arrives(DATAGRAM, State.NO_TEMPLATE.client_port) == "miss_flooded"
    answering.clock.advance(CLAIM_DELAY_S)
    assert answering.arrives(DATAGRAM, State.NO_TEMPLATE.client_port) == "miss_flooded"


# ---- the owner confirms a flood ----


@pytest.mark.parametrize("alive", [True, False], ids=["agent alive", "agent dead"])
def test_flood_of_an_unknown_datagram_has_the_confirm_mark(
    answering: Answering, alive: bool
) -> None:
    answering.set_agent(alive)
    frame = bytes(answering.frame(DATAGRAM, answering.new_client()))
    mark = CONFIRM_MARK if alive else NO_AGENT_MARK | CONFIRM_MARK
    assert answering.run(frame).frame == encapsulated(frame, FLOOD, mark)


def test_only_the_owner_returns_a_flood_with_the_confirm_mark(answering: Answering) -> None:
    mark = FLOOD_MARK | NO_AGENT_MARK | CONFIRM_MARK
    frame = answering.frame(DATAGRAM, answering.new_client())
    assert answering.run(flooded(frame.payload, mark=mark)).ending == "flood_unknown"
    frame = answering.frame(DATAGRAM, answering.connect(SERVER_ID))
    verdict = answering.run(flooded(frame.payload, mark=mark))
    assert verdict.ending == "udp_returned"
    assert verdict.frame == encapsulated(bytes(frame), ROUTES[PEER], CONFIRM_MARK)
    assert answering.run(flooded(frame.payload)).ending == "delivered_flood"


def test_confirmed_datagram_goes_to_its_owner_and_restarts_the_wait(answering: Answering) -> None:
    answering.set_agent(False)
    port = answering.new_client()
    frame = answering.frame(DATAGRAM, port)
    assert answering.arrives(DATAGRAM, port) == "miss_flooded"
    answering.clock.advance(CLAIM_DELAY_S)
    verdict = answering.run(tunnelled(frame.payload, mark=CONFIRM_MARK))
    assert verdict.ending == "udp_returned"
    assert verdict.frame == encapsulated(bytes(frame), ROUTES[PEER])
    check_fails_open(answering, port, lambda: DATAGRAM)


# ---- the server has ended ----


def check_served(host: Answering, frame: Any) -> None:
    """Asserts that this host accepts the datagram when a peer forwards, floods or queries it."""
    assert host.run(tunnelled(frame.payload)).ending == "delivered_udp"
    assert host.run(flooded(frame.payload)).ending == "delivered_flood"
    assert host.view(bytes(frame)) is KernelView.FULL


def check_returned(host: Answering, frame: Any) -> None:
    """Asserts that this host sends the forwarded datagram back and reports that to its agent."""
    host.packet_events()
    verdict = host.run(tunnelled(frame.payload))
    assert verdict.ending == "udp_returned"
    assert verdict.frame == encapsulated(bytes(frame), ROUTES[PEER], HOP_MARK)
    [event] = host.packet_events()
    assert (event.kind, event.port, event.host) == ("MISDIRECTED", frame.sport, PEER)


@pytest.fixture(params=[4, 6])
def orphan(answering: Answering, request: pytest.FixtureRequest) -> Any:
    """Returns a datagram of a session whose server has closed its socket."""
    family, port = request.param, answering.new_client()
    with bound(answering.namespace, VIPS[family], PORT):
        assert answering.arrives(long(V1, INITIAL, CLIENT_ID), port, family) == "passed_udp_new"
        answering.answer(from_server(SERVER_ID), port, family)
        if family == 6:
            answering.converse(port)
        frame = answering.frame(DATAGRAM, port, family)
        check_served(answering, frame)
    return frame


def test_forwarded_datagram_is_returned_once_its_server_has_ended(
    answering: Answering, orphan: Any
) -> None:
    check_returned(answering, orphan)
    assert answering.count("answered_clients") == 0
    assert answering.run(tunnelled(orphan.payload)).ending == "udp_returned"
    with bound(answering.namespace, VIPS[orphan.payload.version], PORT):
        assert answering.run(tunnelled(orphan.payload)).ending == "delivered_udp"


def test_returned_datagram_is_not_returned_again(answering: Answering, orphan: Any) -> None:
    assert answering.run(tunnelled(orphan.payload, mark=HOP_MARK)).ending == "delivered_udp"


def test_flood_is_denied_once_the_server_has_ended(answering: Answering, orphan: Any) -> None:
    assert answering.run(flooded(orphan.payload)).ending == "flood_unknown"


def test_query_is_denied_once_the_server_has_ended(answering: Answering, orphan: Any) -> None:
    assert answering.view(bytes(orphan)) is KernelView.ABSENT


def test_server_whose_socket_was_never_found_keeps_its_sessions(answering: Answering) -> None:
    check_served(answering, answering.frame(DATAGRAM, answering.connect(SERVER_ID)))


@pytest.fixture
def translating(netns: Callable[[str], Namespace]) -> Iterator[tuple[Answering, Namespace]]:
    """Yields a host with a DNAT rule in front of its server, and the client's namespace."""
    inside, outside = make_pair(netns, connect)
    for rule in (
        "add table ip published",
        "add chain ip published pre { type nat hook prerouting priority dstnat ; }",
        f"add rule ip published pre udp dport {PORT} dnat to {VIPS[4]}:{SERVER_PORT}",
    ):
        inside.exec(f"nft {rule}")
    with answering_host(inside) as host:
        yield host, outside


def test_session_behind_a_nat_rule_ends_with_its_conntrack_entry(
    translating: tuple[Answering, Namespace],
) -> None:
    host, outside = translating
    port = host.new_client()
    with bound(host.namespace, VIPS[4], SERVER_PORT) as server:
        with bound(outside, CLIENTS[4], port) as client:
            client.sendto(b"hello", (str(VIPS[4]), PORT))
        assert server.recv(100) == b"hello"
    host.answer(from_server(SERVER_ID), port)
    assert host.arrives(DATAGRAM, port) == "passed_known"
    check_served(host, host.frame(DATAGRAM, port))
    rebound = host.frame(DATAGRAM, host.new_client())  # This port has no conntrack entry yet.
    assert host.run(tunnelled(rebound.payload)).ending == "delivered_udp"
    host.namespace.run(flush_conntrack)
    check_returned(host, host.frame(DATAGRAM, port))
    assert host.count("answered_clients") == 0


def test_udp_server_is_reported_missing_only_if_it_had_a_socket(pair: Pair) -> None:
    services = [Service(VIPS[4], PORT, "udp")]
    probe = pair[0].run(ServerProbe, services)

    def missing() -> list[Service]:
        return pair[0].run(probe.missing)

    assert missing() == missing() == []
    with bound(pair[0], VIPS[4], PORT):
        assert not missing()
    assert not missing()  # The server may be restarting.
    assert missing() == services


# ---- the health check fails ----


def fail_checks(host: Answering) -> None:
    host.plane.set_unusable(frozenset(), frozenset(host.plane.settings.services))


def test_plain_client_is_released_while_the_check_fails(answering: Answering) -> None:
    port = answering.new_client()
    answering.converse(port)
    frame = answering.frame(b"a question", port, 6)
    check_served(answering, frame)
    fail_checks(answering)
    check_returned(answering, frame)
    assert answering.run(flooded(frame.payload)).ending == "flood_unknown"
    assert answering.view(bytes(frame)) is KernelView.ABSENT
    assert answering.run(bytes(frame)).action == "pass", "the router's choice is respected"


def test_quic_connection_stays_while_the_check_fails_but_a_new_one_does_not(
    answering: Answering,
) -> None:
    port = answering.connect(SERVER_ID)
    fail_checks(answering)
    check_served(answering, answering.frame(DATAGRAM, port))
    late = answering.frame(long(V1, INITIAL, SERVER_ID), port)
    assert answering.run(tunnelled(late.payload)).ending == "delivered_udp"
    check_returned(answering, answering.frame(long(V1, INITIAL, CLIENT_ID), port))


# ---- the owner is draining ----


@pytest.mark.parametrize("version", [V1, V2], ids=["version 1", "version 2"])
@pytest.mark.parametrize("kind", [INITIAL, ZERO_RTT], ids=["Initial", "0-RTT"])
def test_owner_of_a_port_gets_no_new_connection(
    answering: Answering, version: bytes, kind: int
) -> None:
    port, first = owned_by_peer(answering), long(version, kind, CLIENT_ID)
    for later in (DATAGRAM, long(version, HANDSHAKE, SERVER_ID), b"not QUIC"):
        assert answering.arrives(later, port) == "stray_forwarded"
    assert answering.arrives(first, port) == "passed_udp_new"


def test_id_of_a_new_connection_wins_over_the_owners_entry(
    answering: Answering,
) -> None:
    port = owned_by_peer(answering)
    assert answering.arrives(long(V1, INITIAL, CLIENT_ID), port) == "passed_udp_new"
    answering.answer(from_server(SERVER_ID), port)
    assert answering.arrives(short(SERVER_ID[::-1]), port) == "stray_forwarded"
    assert answering.arrives(long(V1, HANDSHAKE, SERVER_ID), port) == "passed_stale_entry"
    assert answering.claims() == [port]
    assert answering.arrives(DATAGRAM, port) == "passed_stale_entry"


# ---- one socket has connections on two hosts ----


def test_local_id_wins_over_the_owner_of_the_address(answering: Answering) -> None:
    answering.connect(SERVER_ID)
    port = owned_by_peer(answering)
    assert answering.arrives(DATAGRAM, port) == "passed_stale_entry"


@pytest.mark.parametrize("owner", [PEER, OWN_HOST], ids=["before the claim", "after the claim"])
def test_unknown_id_goes_to_the_previous_owner_first(answering: Answering, owner: int) -> None:
    port, other = owned_by_peer(answering), SERVER_ID[::-1]
    refused = answering.frame(long(V1, INITIAL, CLIENT_ID), port)
    assert answering.run(tunnelled(refused.payload, mark=HOP_MARK)).ending == "delivered_udp"
    answering.answer(from_server(SERVER_ID), port)
    assert answering.arrives(long(V1, HANDSHAKE, SERVER_ID), port) == "passed_stale_entry"
    answering.put(CLIENTS[4], port, SLOT, Entry(owner))
    frame = answering.frame(short(other), port)
    assert answering.run(bytes(frame)).frame == encapsulated(
        bytes(frame), ROUTES[PEER], UNKNOWN_ID_MARK
    )
    assert answering.run(bytes(answering.frame(DATAGRAM, port))).action == "pass"

    answering.clock.advance(ID_INTERVAL_S)
    returned = tunnelled(frame.payload, mark=UNKNOWN_ID_MARK | HOP_MARK)
    assert answering.run(returned).ending == "delivered_udp"
    assert answering.run(bytes(frame)).action == "pass", "it is a new id of the connection here"


def test_previous_owner_takes_only_an_id_that_it_knows(answering: Answering) -> None:
    port = answering.connect(SERVER_ID)
    known, unknown = (answering.frame(short(cid), port) for cid in (SERVER_ID, SERVER_ID[::-1]))
    assert answering.run(tunnelled(known.payload, mark=UNKNOWN_ID_MARK)).ending == "delivered_udp"
    verdict = answering.run(tunnelled(unknown.payload, mark=UNKNOWN_ID_MARK))
    assert verdict.frame == encapsulated(bytes(unknown), ROUTES[PEER], UNKNOWN_ID_MARK | HOP_MARK)
    assert not answering.has_id(SERVER_ID[::-1])
