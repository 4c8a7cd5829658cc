# SPDX-License-Identifier: BSD-2-Clause
"""Models how the data path finds a QUIC packet's connection id and the host that the id names.

The library's own quic_lb.py decodes the id. That module is tested against the draft's vectors.

Source: draft-ietf-quic-load-balancers-21; RFC 9000 section 17; RFC 9369 section 3.2.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from pyxdp_gossip.forward.quic_lb import QuicLb
from tests.model.parser import Packet

ID_MAX = 20

# Maps each version and packet type to whether the client may have chosen the destination id.
# Retry is omitted, because only servers send it.
LONG_TYPES: Final = {
    b"\x00\x00\x00\x01": {0: True, 1: True, 2: False},  # Initial, 0-RTT, Handshake
    b"\x6b\x33\x43\xcf": {1: True, 2: True, 3: False},
}


def connection_id(datagram: bytes) -> tuple[bytes, bool] | None:
    """Returns the destination connection id, and whether the client may have chosen it.

    A short header does not encode the id's length, so the result may include bytes after the id.
    """
    if not datagram:
        return None
    if not datagram[0] & 0x80:
        return datagram[1 : 1 + ID_MAX], False
    clients = LONG_TYPES.get(datagram[1:5], {}).get(datagram[0] >> 4 & 3)
    if clients is None or len(datagram) < 6 or datagram[5] > ID_MAX:
        return None
    cid = datagram[6 : 6 + datagram[5]]
    return (cid, clients) if len(cid) == datagram[5] else None


def host_named(layouts: Iterable[QuicLb], datagram: bytes, by_server: bool = False) -> int | None:
    """Returns the host that a datagram's connection id names, or None.

    With `by_server`, an id that the client may have chosen is ignored.
    """
    found = connection_id(datagram)
    if found is None or not found[0] or (found[1] and by_server):
        return None
    cid, may_be_clients = found
    layout = next((layout for layout in layouts if layout.config_id == cid[0] >> 5), None)
    if layout is None or (may_be_clients and cid[0] & 0x1F != len(cid) - 1):
        return None
    return layout.decode(cid)


def read_varint(data: bytes, at: int) -> tuple[int, int]:
    """Returns a variable-length integer and the offset after it (RFC 9000 section 16)."""
    size = 1 << (data[at] >> 6)
    return int.from_bytes(data[at : at + size]) & (1 << 8 * size - 2) - 1, at + size


def types_of(datagram: bytes) -> list[str]:
    """Returns the types of a datagram's coalesced long-header packets (RFC 9000 section 12.2)."""
    found: list[str] = []
    names = {b"\0\0\0\1": "IZHR", b"\x6b\x33\x43\xcf": "RIZH"}  # RFC 9369 section 3.2
    while datagram and datagram[0] & 0x80 and datagram[1:5] in names:
        found.append(names[datagram[1:5]][datagram[0] >> 4 & 3])
        try:
            at = 6 + datagram[5]
            at += 1 + datagram[at]
            token, behind = read_varint(datagram, at) if found[-1] == "I" else (0, at)
            length, at = read_varint(datagram, behind + token)
        except IndexError:
            break
        datagram = datagram[at + length :]
    return found


def continues_connection(datagram: bytes) -> bool:
    """Returns whether a datagram continues a connection to which a server has already replied."""
    if len(datagram) < 21 or not datagram[0] & 0x40:
        return False
    types = "".join(types_of(datagram))
    return not datagram[0] & 0x80 or types.startswith(("H", "IH"))


def opens_connection(datagram: bytes) -> bool:
    """Returns whether a datagram has 0-RTT data, or an Initial packet without a Handshake one."""
    types = "".join(types_of(datagram))
    return types.startswith(("I", "Z")) and not types.startswith("IH")


def reader(
    slots: frozenset[int], layouts: Iterable[QuicLb]
) -> Callable[[int, bytes, Packet, bool], int | None]:
    """Returns the callback `World.quic_host`, which finds the host that a packet's id names."""

    def named(slot: int, frame: bytes, packet: Packet, by_server: bool) -> int | None:
        if slot not in slots:
            return None
        length = int.from_bytes(frame[packet.l4 + 4 : packet.l4 + 6])
        end = min(packet.l4 + length, packet.l3 + packet.length)
        return host_named(layouts, frame[packet.l4 + 8 : end], by_server)

    return named
