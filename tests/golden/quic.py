# SPDX-License-Identifier: BSD-2-Clause
"""Defines the golden packets for QUIC services, which can route by connection id.

The ids are constants, which `quic_lb` generated once from the nonce a1 a2 a3 ... That module is
tested against the QUIC-LB draft's vectors in tests/unit/forward/test_quic_lb.py. Nothing here calls
the code under test.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from typing import Any, Final

from scapy.packet import Raw

from tests.golden.packets import OVERHEAD, TAGS, Golden, ethernet, ip, patched, row, to_owner, udp
from tests.golden.world import (
    MTU,
    PEER,
    QUIC_PORT,
    QUIC_SESSIONS_PORT,
    SMALL_MTU,
    SMALL_MTU_PEER,
    VLAN_PEER,
    State,
)

FORWARDED, NEW = "quic_forwarded", "passed_udp_new"
V1, V2 = bytes.fromhex("00000001"), bytes.fromhex("6b3343cf")
OTHER_VERSIONS: Final = {
    "version negotiation": "00000000",
    "draft 29": "ff00001d",
    "a version to grease": "1a2a3a4a",
}
# The packet types with a long header. TYPES maps each QUIC version to the type bits of these four,
# in this order (RFC 9000 section 17.2, RFC 9369 section 3.2).
INITIAL, ZERO_RTT, HANDSHAKE, RETRY = range(4)
TYPES: Final = {V1: (0, 1, 2, 3), V2: (1, 2, 3, 0)}

# Maps each QUIC-LB layout to the connection ids of this host, PEER and VLAN_PEER.
IDS: Final = {
    "plain": "080003a1a2a3a4a5a6 080004a1a2a3a4a5a6 080005a1a2a3a4a5a6",
    "four passes": "28783baac61c8477c6 280d7dbdfe6fe305c0 286bba25082ae03949",
    "one block": (
        "508d9f306efc404761c72be25f7daaea71 502f9f9294d24e7ae3c2614d5ea58484d0 "
        "50fe0bdc19aa7e6ad40b692624849d26ff"
    ),
    "four passes, odd": "670257dc7fb8cb25 67502a70e528f167 67cabe8c91210e46",
    "a long server id": (
        "9132ea2039a6758c80bf6d4c7ba327bdf05e 915fe6c86e6db33faac057c2986a25484ff4 "
        "9163986fe3f4df8f66aa2a4f02b147524ec3"
    ),
    "a server id of eight octets": (
        "b30000000000000003a1a2a3a4a5a6a7a8a9aaab b30000000000000004a1a2a3a4a5a6a7a8a9aaab "
        "b30000000000000005a1a2a3a4a5a6a7a8a9aaab"
    ),
}
PEERS_ID = bytes.fromhex("080004a1a2a3a4a5a6")
ENCRYPTED_ID = bytes.fromhex("280d7dbdfe6fe305c0")
OWN_ID = bytes.fromhex("080003a1a2a3a4a5a6")
UNROUTABLE_IDS: Final = {
    "an active host without a template": "080006a1a2a3a4a5a6",
    "a dead host": "080007a1a2a3a4a5a6",
    "a host that was never heard of": "080028a1a2a3a4a5a6",
    "the first number that is no host": "08fde9a1a2a3a4a5a6",
    "the mark of no host": "08ffffa1a2a3a4a5a6",
    "a server id beyond all hosts": "b30000000000010004a1a2a3a4a5a6a7a8a9aaab",
    "a layout that is not there": "c80004a1a2a3a4a5a6",
    "the layout of what is not routable": "e80004a1a2a3a4a5a6",
}


def short(cid: bytes, rest: bytes = bytes(22)) -> bytes:
    """Returns a datagram with a short header, which does not encode the connection id's length."""
    return b"\x41" + cid + rest


def long(version: bytes, kind: int, cid: bytes, length: int | None = None) -> bytes:
    """Returns a datagram with a long header, a source id of eight octets and some payload."""
    first = 0xC0 | TYPES.get(version, TYPES[V1])[kind] << 4
    head = bytes([first]) + version + bytes([len(cid) if length is None else length])
    return head + cid + b"\x08clientid" + bytes(30)


def packet(family: int, datagram: bytes, state: State = State.ABSENT, **fields: Any) -> Any:
    """Returns a frame to the QUIC service. Its source port selects the table entry for `state`."""
    header = udp(state, **({"dport": QUIC_PORT} | fields))
    return ethernet() / ip(family) / header / Raw(datagram)


def layout_rows() -> Iterator[Golden]:
    """Yields rows for each QUIC-LB layout, in each packet type that can carry a server's id."""
    for family in (4, 6):
        for layout, ids in IDS.items():
            own, peer, vlan = (bytes.fromhex(cid) for cid in ids.split())
            for name, make in (
                ("short", short),
                ("v1 handshake", lambda cid: long(V1, HANDSHAKE, cid)),
                ("v2 handshake", lambda cid: long(V2, HANDSHAKE, cid)),
                ("v1 initial", lambda cid: long(V1, INITIAL, cid)),
                ("v2 0-RTT", lambda cid: long(V2, ZERO_RTT, cid)),
            ):
                name = f"IPv{family} QUIC {layout}, {name}"
                yield row(f"{name}, own", packet(family, make(own)), NEW)
                yield to_owner(f"{name}, other", packet(family, make(peer)), FORWARDED, PEER)
                frame = packet(family, make(vlan))
                yield to_owner(f"{name}, behind a VLAN", frame, FORWARDED, VLAN_PEER)


def header_rows() -> Iterator[Golden]:
    """Yields rows that show which packet types are routed by id, and which ids name no host."""
    for name, cid in UNROUTABLE_IDS.items():
        yield row(f"QUIC to {name}", packet(4, short(bytes.fromhex(cid))), NEW)
    for version, name in ((V1, "v1"), (V2, "v2")):
        yield row(f"QUIC {name} retry", packet(4, long(version, RETRY, PEERS_ID)), NEW)
        clients = b"\x09" + PEERS_ID[1:]  # The first octet encodes a wrong length.
        for kind, word in ((INITIAL, "initial"), (ZERO_RTT, "0-RTT")):
            frame = packet(4, long(version, kind, clients))
            yield row(f"QUIC {name} {word} with a client's id", frame, NEW)
        frame = packet(4, long(version, HANDSHAKE, clients))
        yield to_owner(f"QUIC {name} handshake, random bits", frame, FORWARDED, PEER)
    for name, digits in OTHER_VERSIONS.items():
        frame = packet(4, long(bytes.fromhex(digits), HANDSHAKE, PEERS_ID))
        yield row(f"QUIC {name}", frame, NEW)
    longer = PEERS_ID + b"\xee" * 11
    frame = packet(4, long(V1, HANDSHAKE, longer))
    yield to_owner("QUIC with an id of 20 octets", frame, FORWARDED, PEER)
    yield row("QUIC with an id of 21", packet(4, long(V1, HANDSHAKE, longer + b"\xee")), NEW)
    yield row("QUIC with an id of 8", packet(4, long(V1, HANDSHAKE, PEERS_ID[:-1])), NEW)
    yield row("QUIC without an id", packet(4, long(V1, HANDSHAKE, b"")), NEW)
    yield row("QUIC, one that says 255", packet(4, long(V1, HANDSHAKE, PEERS_ID, 255)), NEW)
    no_fixed_bit = bytes([short(PEERS_ID)[0] & 0xBF]) + short(PEERS_ID)[1:]
    frame = packet(4, no_fixed_bit)
    yield to_owner("QUIC without the fixed bit (RFC 9287)", frame, FORWARDED, PEER)


def truncated_rows() -> Iterator[Golden]:
    """Yields datagrams that end inside the id, because of truncation or of the UDP length field."""
    for name, whole, needed in (
        ("short", short(PEERS_ID, b""), 10),
        ("sealed", short(ENCRYPTED_ID, b""), 10),
        ("handshake", long(V1, HANDSHAKE, PEERS_ID)[:15], 15),
    ):
        for length in range(len(whole) + 1):
            frame = packet(4, whole[:length])
            title = f"QUIC {name}, {length} bytes"
            if length < needed:
                yield row(title, frame, NEW)
            else:
                yield to_owner(title, frame, FORWARDED, PEER)
        frame = bytes(packet(4, whole + bytes(20)))
        for length in (0, 7, 8, 9, 8 + needed - 1):
            cut = patched(frame, 14 + 20 + 4, length.to_bytes(2))
            yield row(f"QUIC {name}, UDP length {length}", cut, NEW)
        cut = patched(frame, 14 + 20 + 4, b"\xff\xff")
        yield to_owner(f"QUIC {name}, a UDP length beyond", cut, FORWARDED, PEER)
        padded = bytes(packet(4, whole[: needed - 1])) + b"\xa6" * 20
        yield row(f"QUIC {name}, the last octet is padding", padded, NEW)


def table_rows() -> Iterator[Golden]:
    """Yields rows in which the connection id and the session table may name different hosts.

    An id that a server chose overrides the table. The table overrides an id that the client may
    have chosen.
    """
    for family in (4, 6):
        name = f"IPv{family} QUIC"
        yield from _claimed_rows(name, family)
        frame = packet(family, short(PEERS_ID), State.DEAD)
        yield to_owner(f"{name}, a dead host's by the table", frame, FORWARDED, PEER)
        frame = packet(family, short(PEERS_ID), dport=443)
        yield row(f"{name}, to a service without quic", frame, NEW)
        frame = packet(family, short(PEERS_ID))
        yield to_owner(f"{name}, no flood template", frame, FORWARDED, PEER, flood=False)


def _claimed_rows(name: str, family: int) -> Iterator[Golden]:
    """Yields rows whose client address and port are in the session table.

    The packet may still belong to a new client that reuses this address and port.
    """
    by_client = long(V1, INITIAL, PEERS_ID)
    nobody = short(bytes.fromhex(UNROUTABLE_IDS["a dead host"]))
    for title, datagram in (("nobody's", nobody), ("a client's", by_client)):
        frame = packet(family, datagram, State.OWN)
        yield row(f"{name}, own by the table, {title} id", frame, "passed_own")
        frame = packet(family, datagram, State.OTHER_VLAN)
        title = f"{name}, another's by the table, {title} id"
        yield to_owner(title, frame, "stray_forwarded", VLAN_PEER)
    own = packet(family, short(OWN_ID), State.OWN)
    yield row(f"{name}, own by table and id", own, "passed_own")
    for kind, datagram in (
        ("short", short(PEERS_ID)),
        ("handshake", long(V1, HANDSHAKE, PEERS_ID)),
    ):
        frame = packet(family, datagram, State.OWN)
        yield to_owner(f"{name}, own by the table alone, {kind}", frame, FORWARDED, PEER)
        frame = packet(family, datagram, State.OTHER_VLAN)
        yield to_owner(f"{name}, a third host's by the id, {kind}", frame, FORWARDED, PEER)
    frame = packet(family, short(OWN_ID), State.OTHER_VLAN)
    yield row(f"{name}, another's by the table alone", frame, "passed_stale_entry")
    frame = packet(family, short(PEERS_ID), State.OTHER)
    yield to_owner(f"{name}, another's by table and id", frame, "stray_forwarded", PEER)


def shape_and_size_rows() -> Iterator[Golden]:
    """Yields QUIC with VLAN tags, with IP options, in a first fragment, and at the largest size."""
    header = udp(State.ABSENT, dport=QUIC_PORT) / Raw(short(ENCRYPTED_ID))
    for family in (4, 6):
        for name, tags in TAGS.items():
            frame = ethernet(*tags) / ip(family) / header
            yield to_owner(f"IPv{family} QUIC, {name}", frame, FORWARDED, PEER)
        for host, mtu in ((SMALL_MTU_PEER, SMALL_MTU), (PEER, MTU)):
            cid = b"\x08" + host.to_bytes(2) + b"123456"
            payload_max = mtu - OVERHEAD - (20 if family == 4 else 40) - 8
            name = f"IPv{family} QUIC, MTU {mtu}"
            whole = short(cid, b"").ljust(payload_max, b"\0")
            yield to_owner(f"{name}, just fits", packet(family, whole), FORWARDED, host)
    frame = ethernet() / ip(4, options=b"\x01" * 40) / header
    yield to_owner("QUIC behind IPv4 options", frame, FORWARDED, PEER)
    frame = ethernet() / ip(4, flags="MF", id=77) / header
    yield to_owner("QUIC in a first fragment", frame, FORWARDED, PEER)


def connection_rows() -> Iterator[Golden]:
    """Yields rows for a service whose QUIC sessions are learned from the server's replies.

    A packet that continues a connection is a miss if its session is not in the table.
    """
    cid = b"a servers id"
    head = long(V1, INITIAL, cid)[: 6 + len(cid) + 9]
    initial = {
        "no token": head + b"\0" + b"\x40\x28" + bytes(40),
        "a token": head + b"\x04abcd" + b"\x28" + bytes(40),
        "a long token": head + b"\x40\x64" + bytes(100) + b"\x80\0\0\x28" + bytes(40),
    }
    handshake = long(V1, HANDSHAKE, cid)
    continuing = {
        "short header": short(cid),
        "the shortest short header": short(cid)[:21],
        "handshake": handshake,
        "version 2 handshake": long(V2, HANDSHAKE, cid),
        **{
            f"initial with {name} and handshake": packet + handshake
            for name, packet in initial.items()
        },
    }
    opening = {
        "a short header of 20 bytes": short(cid)[:20],
        "no fixed bit": b"\x01" + short(cid)[1:],
        "0-RTT": long(V2, ZERO_RTT, cid),
        "retry": long(V1, RETRY, cid),
        **{f"initial with {name}": packet + bytes(60) for name, packet in initial.items()},
        **{
            name: long(bytes.fromhex(packet), HANDSHAKE, cid)
            for name, packet in OTHER_VERSIONS.items()
        },
        "initial and 0-RTT": initial["no token"] + long(V1, ZERO_RTT, cid),
        "initial of an endless token": head + b"\xc0" + bytes(60) + handshake,
        "initial that says more than there is": head + b"\0" + b"\x7f\xff" + handshake,
    }
    for family in (4, 6):
        for name, datagram in continuing.items():
            frame = packet(family, datagram, dport=QUIC_SESSIONS_PORT)
            yield row(f"IPv{family} kept QUIC, {name}", frame, "miss_flooded")
            frame = packet(family, datagram, State.OTHER, dport=QUIC_SESSIONS_PORT)
            title = f"IPv{family} kept QUIC, {name}, another's"
            yield to_owner(title, frame, "stray_forwarded", PEER)
            # The XDP program caches the connection id of a session that this host owns. This row
            # therefore uses an id of its own, so that it cannot affect the other rows.
            own = datagram.replace(cid, b"this host id")
            frame = packet(family, own, State.OWN, dport=QUIC_SESSIONS_PORT)
            yield row(f"IPv{family} kept QUIC, {name}, own", frame, "passed_own")
        for name, datagram in opening.items():
            frame = packet(family, datagram, dport=QUIC_SESSIONS_PORT)
            yield row(f"IPv{family} kept QUIC, {name}", frame, NEW)


@cache
def quic_rows() -> tuple[Golden, ...]:
    """Returns all rows for QUIC services. They need no kernel and no socket."""
    return (
        *layout_rows(),
        *header_rows(),
        *truncated_rows(),
        *table_rows(),
        *shape_and_size_rows(),
        *connection_rows(),
    )
