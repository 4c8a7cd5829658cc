# SPDX-License-Identifier: BSD-2-Clause
"""Tests which connections make a service count as behind NAT, and for how long."""

from pyxdp_gossip.agent.formats.hand_off_rules import ListenerLookup
from pyxdp_gossip.agent.proxy_state.evidence import Evidence, Server
from pyxdp_gossip.agent.sessions.nat import CLIENTS_IN_A_ROW, NatEvidence
from pyxdp_gossip.event_records import EventKind, EventRecord

SLOT = 300


def record(kind: EventKind, client: int = 1, slot: int = SLOT) -> bytes:
    return EventRecord(kind, 4, slot, 1024, 0, 0, 0, bytes([client]).ljust(16, b"\0"), 0).pack()


def redirect(evidence: NatEvidence, *clients: int) -> None:
    for client in clients:
        evidence.on_redirected(record(EventKind.CLAIM, client))


def test_only_a_new_connection_of_the_same_service_refutes_nat() -> None:
    evidence = NatEvidence(1)
    redirect(evidence, 1)
    evidence.on_socket_events(record(EventKind.OPEN, slot=1) + record(EventKind.CLOSE))
    evidence.set_ruleset(1)
    assert evidence.behind_nat == {SLOT}
    evidence.on_socket_events(record(EventKind.CLOSE, slot=1) + record(EventKind.OPEN))
    assert not evidence.behind_nat


def test_many_different_clients_in_a_row_outweigh_a_listener() -> None:
    evidence = NatEvidence(1)
    for first in (0, 100):
        evidence.on_socket_events(record(EventKind.OPEN))
        redirect(evidence, *[*range(first, first + CLIENTS_IN_A_ROW - 1)] * 2)
        assert not evidence.behind_nat
    redirect(evidence, 200)
    assert evidence.behind_nat == {SLOT}


def test_a_change_of_the_ruleset_ends_both_kinds_of_evidence() -> None:
    evidence = NatEvidence(1)
    evidence.on_socket_events(record(EventKind.OPEN))
    evidence.set_ruleset(2)
    redirect(evidence, 1)
    assert evidence.behind_nat == {SLOT}
    evidence.set_ruleset(3)
    assert not evidence.behind_nat


def test_xdp_learns_no_listener_of_a_service_that_may_be_behind_nat() -> None:
    assert Evidence(Server.MAYBE_NAT).lookup is ListenerLookup.IGNORED
