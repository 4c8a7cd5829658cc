# SPDX-License-Identifier: BSD-2-Clause
"""Tests how UDP sessions are learned from a host's replies, and which datagrams are misses."""

from __future__ import annotations

import random
import struct
from collections.abc import Callable
from ipaddress import IPv4Address, ip_address
from typing import Final

import pytest

from pyxdp_gossip._native import SERVICE_SLOTS
from pyxdp_gossip.agent.dataplane.maps import udp_maps
from pyxdp_gossip.event_records import KernelView
from pyxdp_gossip.session import Sessions
from tests.golden.quic import HANDSHAKE, INITIAL, RETRY, V1, V2, ZERO_RTT, long
from tests.golden.tunnel import FLOOD_MARK, tunnelled
from tests.golden.world import CLIENTS, PEER, PORT, SERVICES, State
from tests.kernel import udp_host
from tests.kernel.dataplane_fixture import make_pair
from tests.kernel.namespaces import Namespace, connect
from tests.kernel.udp_host import (
    CLIENT_ID,
    CONFIRM_AFTER_S,
    ID_INTERVAL_S,
    SERVER_ID,
    SLOT,
    Answering,
    answering_host,
    from_server,
    short,
)
from tests.model.data_path import Entry

loaded = udp_host.loaded
answering = udp_host.answering

OWN: Final = State.OWN.client_port


def greased(datagram: bytes) -> bytes:
    """Returns the datagram with its fixed bit cleared (RFC 9287)."""
    return bytes([datagram[0] & ~0x40]) + datagram[1:]


def test_client_that_uses_the_servers_id_has_a_session(answering: Answering) -> None:
    port = answering.new_client()
    assert answering.arrives(long(V1, INITIAL, CLIENT_ID), port) == "passed_udp_new"
    answering.answer(from_server(SERVER_ID), port)
    assert answering.claims() == []
    assert answering.arrives(long(V1, HANDSHAKE, SERVER_ID), port) == "passed_known"
    assert answering.claims() == [port]
    assert answering.arrives(short(SERVER_ID), port) == "passed_known"
    assert answering.arrives(short(b"another id that it was given"), port) == "passed_known"


def test_replies_to_forged_addresses_fill_no_table(answering: Answering) -> None:
    answering.claims()
    before = answering.count("answered_clients"), answering.count("answered_ids")
    for number in range(200):
        client = ip_address(int(IPv4Address("10.1.0.0")) + number)
        answering.answer(from_server(struct.pack("!QQ", 7, number)), 4000, client=client)
        forged = answering.arrives(short(bytes(20)), 4000, client=client)
        assert forged == "miss_flooded"  # The forger never saw the reply.
    assert (answering.count("answered_clients"), answering.count("answered_ids")) == before
    assert answering.claims() == []


@pytest.mark.parametrize("length", [4, 8, 20])
def test_client_is_found_by_its_connection_id_after_a_nat_rebinding(
    answering: Answering, length: int
) -> None:
    port, cid = answering.new_client(), bytes([length]) * length
    answering.answer(from_server(cid), port)
    assert answering.arrives(long(V1, HANDSHAKE, cid), port) == "passed_known"
    answering.claims()
    there, flooded = answering.new_client(), answering.new_client()
    assert answering.arrives(short(cid), there) == "passed_known"
    frame = answering.frame(short(cid), flooded)
    assert answering.run(tunnelled(frame.payload, mark=FLOOD_MARK)).ending == "delivered_flood"
    assert answering.claims() == [there, flooded]


def test_id_shorter_than_four_octets_identifies_no_client(answering: Answering) -> None:
    port = answering.new_client()
    answering.answer(from_server(b"ab"), port)
    assert answering.arrives(short(b"ab"), answering.new_client()) == "miss_flooded"


def test_connection_id_selects_one_of_two_hosts_that_replied(answering: Answering) -> None:
    port = answering.new_client()
    answering.answer(from_server(b"this hosts id"), port)
    assert answering.arrives(long(V1, HANDSHAKE, b"another hosts"), port) == "miss_flooded"
    assert answering.claims() == []
    assert answering.arrives(long(V1, HANDSHAKE, b"this hosts id"), port) == "passed_known"


def acknowledgement(cid: bytes) -> bytes:
    """Returns a server's Initial packet that has room only for an ACK frame, as Envoy sends it."""
    return from_server(cid)[: 7 + len(CLIENT_ID) + len(cid) + 25]


def test_acknowledged_part_of_a_client_hello_is_no_session(answering: Answering) -> None:
    """Another host's server may have the whole ClientHello, and may have chosen the same id."""
    port = answering.new_client()
    answering.answer(acknowledgement(SERVER_ID), port)
    assert answering.arrives(long(V1, INITIAL, SERVER_ID), port) == "passed_udp_new"
    for payload in (long(V1, HANDSHAKE, SERVER_ID), short(SERVER_ID)):
        assert answering.arrives(payload, port) == "miss_flooded"
        flood = tunnelled(answering.frame(payload, port).payload, mark=FLOOD_MARK)
        assert answering.run(flood).ending == "flood_unknown"
    assert answering.claims() == []


def test_acknowledgements_around_the_server_hello_leave_its_id_valid(answering: Answering) -> None:
    port = answering.new_client()
    for reply in (acknowledgement, from_server, acknowledgement):
        answering.answer(reply(SERVER_ID), port)
    assert answering.arrives(long(V1, HANDSHAKE, SERVER_ID), port) == "passed_known"
    assert answering.claims() == [port]


def test_known_clients_next_id_is_recorded_only_with_the_server_hello(answering: Answering) -> None:
    port, cid = answering.connect(SERVER_ID), SERVER_ID[::-1]
    answering.answer(acknowledgement(cid), port)
    assert not answering.has_id(cid)
    answering.answer(from_server(cid), port)
    assert answering.has_id(cid)


def test_two_clients_with_one_id_keep_their_own_sessions(answering: Answering) -> None:
    cid, ports = b"the same", [answering.new_client(), answering.new_client()]
    answering.claims()
    for port in ports:
        answering.answer(from_server(cid), port)
        assert answering.arrives(long(V1, HANDSHAKE, cid), port) == "passed_known"
    assert answering.claims() == ports
    assert [answering.arrives(short(cid), port) for port in ports] == ["passed_known"] * 2


def test_only_a_packet_that_opens_a_connection_is_new(answering: Answering) -> None:
    cid = b"nobodys id"
    behind = bytearray(long(V1, INITIAL, cid))
    lengths = {
        "initial": long(V1, INITIAL, cid),
        "0-RTT": long(V2, ZERO_RTT, cid),
        "an unknown version": long(bytes.fromhex("1a2a3a4a"), HANDSHAKE, cid),
        "version negotiation": long(bytes(4), INITIAL, cid),
        "retry": long(V1, RETRY, cid),
    }
    for name, payload in lengths.items():
        assert answering.arrives(payload, answering.new_client()) == "passed_udp_new", name
    for payload in (short(cid), long(V1, HANDSHAKE, cid), long(V2, HANDSHAKE, cid)):
        assert answering.arrives(payload, answering.new_client()) == "miss_flooded"
    # An Initial that is coalesced with a Handshake packet continues a handshake. Both packets carry
    # the server's id, and the Initial has no token.
    head = bytes(behind[: 6 + len(cid) + 9])
    both = head + b"\x00" + b"\x40\x20" + bytes(32) + long(V1, HANDSHAKE, cid)
    assert answering.arrives(both, answering.new_client()) == "miss_flooded"
    alone = head + b"\x00" + b"\x40\x20" + bytes(32) + bytes(60)
    assert answering.arrives(alone, answering.new_client()) == "passed_udp_new"


def test_miss_is_reported_without_its_connection_id(answering: Answering) -> None:
    port = answering.new_client()
    assert answering.arrives(short(bytes(range(1, 21))), port) == "miss_flooded"
    [event] = answering.packet_events()
    assert (event.kind, event.port, event.seq, event.ack) == ("MISS", port, 0, 0)


@pytest.mark.parametrize("payload", [b"\x04\0\0\0" + bytes(28), b"\x16\xfe\xfd" + bytes(40), b"x"])
def test_other_protocols_on_the_same_port_are_served_where_they_arrive(
    answering: Answering, payload: bytes
) -> None:
    assert answering.arrives(payload, answering.new_client()) == "passed_udp_new"


def test_misses_begin_with_the_first_handshake_of_the_server(answering: Answering) -> None:
    answering.reset(id_len=0)
    assert answering.arrives(short(bytes(20)), answering.new_client()) == "passed_udp_new"
    answering.answer(from_server(SERVER_ID), answering.new_client())
    assert answering.arrives(short(bytes(20)), answering.new_client()) == "miss_flooded"


def test_replies_of_random_bytes_do_not_make_a_service_quic(answering: Answering) -> None:
    answering.reset(id_len=0)
    source = random.Random(9000)
    for _ in range(500):
        answering.answer(source.randbytes(100), answering.new_client())
    answering.answer(from_server(SERVER_ID, version=b"\x1a\x2a\x3a\x4a"), answering.new_client())
    assert not udp_maps.speaks_quic(answering.plane.maps.by_name, SLOT)
    assert answering.arrives(short(SERVER_ID), answering.new_client()) == "passed_udp_new"


def test_no_datagram_is_a_miss_while_the_replies_are_not_seen(answering: Answering) -> None:
    first = long(V1, INITIAL, CLIENT_ID)
    answering.run_all([bytes(answering.frame(first, answering.new_client())) for _ in range(150)])
    # The count stops at its threshold, so that a flood does not keep all CPUs writing to it.
    found = udp_maps.udp_service(answering.plane.maps.by_name, SLOT)
    assert found.unanswered == 100
    rows = udp_maps.udp_services(answering.plane.maps.by_name, [SERVICE_SLOTS - 1, SLOT])
    assert rows == {SLOT: found, SERVICE_SLOTS - 1: (0, 0, 0, 0)}
    assert answering.arrives(short(SERVER_ID), answering.new_client()) == "passed_udp_new"
    answering.answer(b"an answer", answering.new_client())
    assert udp_maps.udp_service(answering.plane.maps.by_name, SLOT).unanswered == 0
    assert answering.arrives(short(SERVER_ID), answering.new_client()) == "miss_flooded"


@pytest.mark.parametrize("length", [4, 5, 8, 18, 20])
def test_every_octet_of_an_id_counts(answering: Answering, length: int) -> None:
    cid = SERVER_ID[:length]
    answering.connect(cid)
    assert answering.has_id(cid)
    assert answering.has_id(cid + b"the packet number and payload follow")
    for at in range(length):
        assert not answering.has_id(cid[:at] + bytes([cid[at] ^ 1]) + cid[at + 1 :]), at


@pytest.mark.parametrize("ending", ["passed_known", "passed_own", "delivered_udp"])
def test_new_id_of_a_known_client_is_followed(answering: Answering, ending: str) -> None:
    port = OWN if ending == "passed_own" else answering.connect(SERVER_ID)
    later = SERVER_ID[::-1]
    assert not answering.has_id(later)
    frame = answering.frame(short(later), port)
    answering.clock.advance(ID_INTERVAL_S)
    sent = tunnelled(frame.payload) if ending == "delivered_udp" else bytes(frame)
    assert answering.run(sent).ending == ending
    assert answering.has_id(later)


def test_new_ids_of_one_client_are_recorded_at_a_limited_rate(answering: Answering) -> None:
    source = random.Random(8999)
    frames = [bytes(answering.frame(short(source.randbytes(20)), OWN)) for _ in range(500)]
    answering.clock.advance(ID_INTERVAL_S)
    answering.run_unchecked(frames)
    assert answering.count("answered_ids") == 1


def test_evicted_id_is_recorded_again(answering: Answering) -> None:
    port = answering.connect(SERVER_ID)
    ids = answering.plane.maps.by_name["answered_ids"]
    [key] = ids.each_key()
    ids.delete(key)
    assert not answering.has_id(SERVER_ID)
    assert answering.arrives(short(SERVER_ID), port) == "passed_known"
    assert answering.has_id(SERVER_ID)


@pytest.mark.parametrize("is_rebound", [False, True], ids=["same port", "new port"])
def test_datagram_without_the_fixed_bit_is_a_miss_once_a_client_greases(
    answering: Answering, is_rebound: bool
) -> None:
    port, unknown = answering.connect(SERVER_ID), greased(short(SERVER_ID[::-1]))
    assert answering.arrives(unknown, answering.new_client()) == "passed_udp_new"
    port = answering.new_client() if is_rebound else port
    assert answering.arrives(greased(short(SERVER_ID)), port) == "passed_known"
    assert answering.arrives(unknown, answering.new_client()) == "miss_flooded"


def test_handshake_without_the_fixed_bit_makes_a_session(answering: Answering) -> None:
    port = answering.new_client()
    answering.answer(greased(from_server(SERVER_ID)), port)
    assert answering.arrives(greased(long(V1, HANDSHAKE, SERVER_ID)), port) == "passed_known"
    assert answering.claims() == [port]


def test_replies_that_no_later_datagram_asked_for_make_no_session(answering: Answering) -> None:
    port = answering.new_client()
    for _ in range(3):
        answering.answer(b"an answer", port, 6)
        answering.arrives(b"a question", port, 6)
    answering.clock.advance(CONFIRM_AFTER_S)
    answering.answer(b"an incoming call", port, 6)
    assert answering.claims() == []
    assert answering.count("answered_clients") == 0


def test_replies_take_no_client_from_a_live_owner(answering: Answering) -> None:
    port = answering.new_client()
    answering.put(CLIENTS[6], port, SERVICES[6, "udp", PORT], Entry(PEER))
    answering.converse(port)
    assert answering.arrives(b"a question", port, 6) == "stray_forwarded"
    assert answering.claims() == []


@pytest.mark.parametrize("is_reset", [True, False], ids=["stateless resets", "an old connection"])
@pytest.mark.parametrize("id_len", [0, len(SERVER_ID)], ids=["no handshake yet", "after one"])
def test_short_replies_make_a_session_only_if_they_repeat_an_id(
    answering: Answering, is_reset: bool, id_len: int
) -> None:
    answering.reset(id_len)
    port, source = answering.new_client(), random.Random(9000)
    for pause_s in (CONFIRM_AFTER_S, 0, 0, 0):
        answering.answer(short(source.randbytes(8) if is_reset else CLIENT_ID), port)
        answering.clock.advance(pause_s)
        answering.arrives(short(SERVER_ID), port)
    assert set(answering.claims()) == (set() if is_reset else {port})


@pytest.mark.parametrize("sessions", ["auto", "datagrams"])
def test_auto_detects_quic_by_the_servers_handshake(
    netns: Callable[[str], Namespace], sessions: Sessions
) -> None:
    with answering_host(make_pair(netns, connect)[0], {4: sessions, 6: sessions}) as host:
        host.reset(id_len=0)
        maps, service = host.plane.maps.by_name, host.plane.settings.by_slot[SLOT]
        assert udp_maps.resolve_auto(maps, SLOT, service).sessions == "datagrams"
        assert host.arrives(short(SERVER_ID), host.new_client()) == "passed_udp_new"
        port = host.new_client()
        host.answer(from_server(SERVER_ID), port)
        host.arrives(long(V1, HANDSHAKE, SERVER_ID), port)
        found = (
            udp_maps.resolve_auto(maps, SLOT, service).sessions,
            host.claims(),
            host.has_id(SERVER_ID),
            host.arrives(short(SERVER_ID[::-1]), host.new_client()),
        )
    if sessions == "auto":
        assert found == ("quic", [port], True, "miss_flooded")
    else:
        assert found == ("datagrams", [], False, "passed_udp_new")


def test_plain_udp_session_needs_a_second_exchange_a_second_later(answering: Answering) -> None:
    port = answering.new_client()
    answering.answer(b"another one", answering.new_client(), 6)
    answering.converse(port)
    assert answering.claims() == [port]
    assert answering.arrives(b"a question", port, 6) == "passed_known"
    assert answering.arrives(b"a question", answering.new_client(), 6) == "passed_udp_new"
    assert answering.view(bytes(answering.frame(b"a question", port, 6))) is KernelView.FULL
    assert answering.view(bytes(answering.frame(b"a question", 9, 6))) is KernelView.ABSENT


def is_quic(answering):
    return answering.arrives(short(bytes(20)), answering.new_client()) == "miss_flooded"


@pytest.mark.parametrize(
    ("reply", "is_handshake"),
    [
        (from_server(SERVER_ID), True),
        (greased(from_server(SERVER_ID)), True),
        (from_server(SERVER_ID, 1, V2), True),
        (from_server(SERVER_ID)[:-99] + b"\x40" + bytes(98), True),
        (from_server(SERVER_ID)[:-99] + b"\x17" * 99, False),
        (from_server(SERVER_ID, HANDSHAKE), False),
    ],
    ids=["Initial", "greased", "version 2", "long token length", "token", "no Initial"],
)
def test_service_becomes_quic_only_by_a_servers_initial(answering, reply, is_handshake):
    answering.reset(id_len=0)
    answering.answer(reply, answering.new_client())
    assert is_quic(answering) == is_handshake


def test_random_replies_undo_quic_until_the_next_handshake(answering):
    source = random.Random(1)
    for _ in range(20):
        answering.answer(source.randbytes(100), answering.new_client())
    assert not is_quic(answering)
    answering.answer(from_server(SERVER_ID), answering.new_client())
    assert is_quic(answering)


@pytest.mark.parametrize(
    "start",
    ["ff 00000000 ff", "c0 ff00001d 14", "7f ffffffff ff", "80 ffffffff ff"],
    ids=["version negotiation", "draft 29", "stateless reset", "RTP"],
)
def test_other_replies_from_a_quic_port_do_not_undo_quic(answering, start):
    answering.answer(bytes.fromhex(start) + bytes(300), answering.new_client())
    assert is_quic(answering)


def test_service_that_was_changed_to_datagrams_forgets_quic(answering):
    maps, slot = answering.plane.maps.by_name, SERVICES[6, "udp", PORT]
    maps["udp_services"].update(slot.to_bytes(4, "little"), b"\x08" + bytes(11))
    answering.answer(b"an answer", answering.new_client(), 6)
    assert answering.arrives(short(bytes(20)), answering.new_client(), 6) == "passed_udp_new"
