# SPDX-License-Identifier: BSD-2-Clause
"""Tests the search for a client's sessions, and their confirmation by the owners' kernels."""

from __future__ import annotations

from collections.abc import Collection
from ipaddress import ip_address
from unittest.mock import Mock

import pytest

from pyxdp_gossip._native import LINGER, UNOWNED, OwnerStates, SessionTable, client_keys
from pyxdp_gossip.addresses import Address
from pyxdp_gossip.agent.sessions import confirm
from pyxdp_gossip.agent.sessions.confirm import BATCH, OwnerConfirmer, Query, Replies
from pyxdp_gossip.agent.sessions.lookup import SessionLookup
from pyxdp_gossip.event_records import EventRecord, KernelView, session_key
from pyxdp_gossip.gossip.reset.socket_queries import TRIES
from pyxdp_gossip.session import Service

OWN, PEER, DEAD, SILENT = 1, 2, 3, 4
VIPS = {4: "198.51.100.1", 6: "2001:db8:100::1"}
# An address of zeros also matches the key in a free slot.
CLIENTS = [ip_address(text) for text in ("203.0.113.9", "0.0.0.0", "2001:db8::9", "::")]


def key(client: Address, slot: int, port: int) -> bytes:
    return session_key(client.version, slot, port, client.packed.ljust(16, b"\0"))


def searched(client: Address) -> tuple[SessionTable, SessionLookup]:
    """Returns a table and its lookup, whose first service has slot 7, and its second slot 3."""
    family, owners = client.version, OwnerStates()
    for host in (OWN, PEER):
        owners.activate(host)
    table = SessionTable(family, owners=owners, sessions=20_000)
    slots = {Service.tcp(VIPS[family], 443): 7, Service.udp(VIPS[family], 53): 3}
    slots[Service.tcp(VIPS[10 - family], 443)] = 5
    return table, SessionLookup(OWN, slots, {family: table}, Mock(), Mock(), lambda _: False)


@pytest.mark.parametrize("client", CLIENTS, ids=str)
def test_search_lists_the_valid_sessions_by_service_and_port(client: Address) -> None:
    table, lookup = searched(client)
    for slot, port, owner in (
        (3, 9, OWN), (7, 65535, PEER), (7, 256, OWN), (7, 0, OWN),
        (7, 10, DEAD), (7, 11, UNOWNED), (5, 12, OWN), (4, 13, OWN), (7, 14, OWN),
    ):  # fmt: skip
        table.put(key(client, slot, port), owner)
    table.remove(key(client, 7, 14))
    table.put(key(client, 7, 9), PEER, flags=LINGER)
    for bit in range(client.max_prefixlen):
        table.put(key(type(client)(int(client) ^ 1 << bit), 7, 15), OWN)

    found = lookup.find(client, None)
    assert [(one.session.port, one.session.client_port, *one[1:3]) for one in found] == [
        (443, 0, OWN, False), (443, 9, PEER, True), (443, 256, OWN, False),
        (443, 65535, PEER, False), (53, 9, OWN, False),
    ]  # fmt: skip
    assert EventRecord.unpack(found[2].record).key == key(client, 7, 256)
    for port in (*range(1, 16), 256, 65535):
        assert lookup.find(client, port) == [one for one in found if one[0].client_port == port]


@pytest.mark.parametrize("client", CLIENTS[::2], ids=str)
@pytest.mark.parametrize("count", [0, 4096, 4097, 20_000])
def test_search_finds_any_number_of_sessions(client: Address, count: int) -> None:
    table, lookup = searched(client)
    table.put_burst(b"".join(key(client, 7, port) for port in range(count)), PEER)
    assert [one.session.client_port for one in lookup.find(client, None)] == list(range(count))


def test_search_rejects_an_address_of_the_other_family() -> None:
    with pytest.raises(ValueError, match="address"):
        client_keys(SessionTable(6, sessions=1), bytes(4))


def test_confirmation_sends_each_answered_query_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """The peer's replies are read only if the agent is woken."""
    probes, peers = Mock(), Mock(reachable=lambda host: None if host == DEAD else Mock())
    confirmer = OwnerConfirmer(probes, peers, {}, OWN, lambda record: record[1] % 2 == 0)
    sent: list[int] = []

    def send(queries: Collection[Query]) -> Replies:
        sent.append(len(queries))
        return confirmer.query(queries)

    def wake() -> None:
        for (wanted, _), _ in probes.send_query.call_args_list:
            view = KernelView.ABSENT if wanted.record[1] % 2 else KernelView.UNCONFIRMED
            assert confirmer.on_reply(Mock(nonce=wanted.nonce, view=view))
            assert not confirmer.on_reply(Mock(nonce=wanted.nonce, view=view))
        probes.reset_mock()

    monkeypatch.setattr(confirm, "TIMEOUT_NS", 50 * confirm.TIMEOUT_NS)
    queries = [((OWN, PEER, DEAD)[number % 3], number.to_bytes(2)) for number in range(BATCH + 9)]
    expected = [None if host == DEAD else record[1] % 2 == 0 for host, record in queries]
    assert confirm.confirm(queries, send, wake) == expected
    assert sent == [BATCH, 9]


def test_confirmation_gives_up_on_a_host_after_one_batch(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(confirm, "TIMEOUT_NS", 0)
    confirmer = OwnerConfirmer(probes := Mock(), Mock(), {}, OWN, lambda _: True)
    queries = [(host, bytes([number])) for number in range(BATCH) for host in (OWN, SILENT)]
    assert confirm.confirm(queries, confirmer.query, Mock()) == [True, None] * BATCH
    assert probes.send_query.call_count == TRIES * BATCH // 2
