# SPDX-License-Identifier: BSD-2-Clause
"""Encodes and decodes a datagram's cleartext header, which is the same in every version."""

from __future__ import annotations

import struct
from enum import IntEnum
from typing import NamedTuple

from pyxdp_gossip.config.host import HOST_ID_MAX
from pyxdp_gossip.errors import PeerError

VERSION = 1  # The version of the wire format.
DATAGRAM_MAX = 1400  # The longest UDP payload. It fits an MTU of 1500 with IPv6 and a tunnel.
FLAG_PLAIN = 0x80  # This flag in the type byte marks an unencrypted datagram, whose key id is 0.
HEADER = struct.Struct("!BBHHHQQQ")


class DatagramType(IntEnum):
    """The category of a datagram, which is readable without the key.

    A LOG datagram waits for the receiver's next iteration. The other types wake the receiver.

    A GREETING has its own type so that an agent that cannot reply refuses it. That agent would
    otherwise take the sender for alive after each greeting, and suspect it again before the next.
    Its payload begins with the sender's multicast group, because unicast also reaches other POPs.
    """

    LOG = 1
    MEMBERSHIP = 2
    SNAPSHOT = 3
    QUESTION = 4
    GREETING = 5


_TYPES = {kind.value: kind for kind in DatagramType}


class Header(NamedTuple):
    """The cleartext header. It has 32 bytes, and is authenticated together with the payload."""

    type: DatagramType
    plain: bool
    key_id: int
    site: int
    sender: int
    incarnation: int
    salt: int
    counter: int
    version: int = VERSION


def encode_header(header: Header) -> bytes:
    """Encodes a header into (32,) bytes."""
    kind = header.type | (FLAG_PLAIN if header.plain else 0)
    return HEADER.pack(
        header.version,
        kind,
        header.key_id,
        header.site,
        header.sender,
        header.incarnation,
        header.salt,
        header.counter,
    )


def is_urgent(data: bytes) -> bool:
    """Returns whether a datagram wakes its receiver, instead of waiting for the next iteration."""
    return data[1] & ~FLAG_PLAIN != DatagramType.LOG


def decode_header(data: bytes) -> Header:
    """Decodes the first 32 bytes of a datagram, which are the same in every version.

    Raises:
        PeerError: the datagram is too short or too long, its version is 0, its type is unknown, its
            key id contradicts `FLAG_PLAIN`, or its sender is not a valid host id.
    """
    if not HEADER.size <= len(data) <= DATAGRAM_MAX:
        raise PeerError("malformed_datagram")
    version, kind, key_id, site, sender, incarnation, salt, counter = HEADER.unpack_from(data)
    if version == 0:
        raise PeerError("unknown_version")
    plain = bool(kind & FLAG_PLAIN)
    if plain != (key_id == 0) or sender > HOST_ID_MAX:
        raise PeerError("malformed_datagram")
    datagram_type = _TYPES.get(kind & ~FLAG_PLAIN)
    if datagram_type is None:
        raise PeerError("unknown_type")
    return Header(datagram_type, plain, key_id, site, sender, incarnation, salt, counter, version)
