# SPDX-License-Identifier: BSD-2-Clause
"""Builds and parses the tunnel's control messages: probes, socket queries and their replies."""

from __future__ import annotations

import struct
from enum import IntEnum
from typing import Final

from pyxdp_gossip._native import (
    GUE_CONTROL,
    GUE_LEN,
    GUE_PATH,
    GUE_PROBE,
    GUE_PROBE_REPLY,
    GUE_QUERY,
    GUE_QUERY_REPLY,
    SHIM_FORMAT,
)
from pyxdp_gossip.event_records import KernelView
from pyxdp_gossip.forward.encapsulation import IP_LEN, UDP_LEN

QUERY_SEGMENT_LEN: Final = 60  # A socket query reserves enough bytes for an IPv6 and a TCP header.
# Maps each value of `enum xg_sock_state` to its `KernelView`.
_VIEWS: Final = {view.value: view for view in KernelView}


def _header(kind: int, cookie: bytes, argument: int = 0) -> bytes:
    """Builds the GUE_LEN bytes with which each control message begins."""
    return struct.pack("!BBHBBH8s", GUE_CONTROL, kind, 0, SHIM_FORMAT, argument, 0, cookie)


def _reply_nonce(payload: bytes, kind: int, cookie: bytes, argument: int = 0) -> int | None:
    is_reply = len(cookie) == 8 and payload[:GUE_LEN] == _header(kind, cookie, argument)
    return int.from_bytes(payload[GUE_LEN : GUE_LEN + 8]) if is_reply else None


def probe_payload(cookie: bytes, nonce: int) -> bytes:
    """Builds the 24-byte UDP payload of a liveness probe to a peer's tunnel port.

    Args:
        cookie: the 8-byte cookie for the direction from this host to the peer.
        nonce: a number in 0..2^64-1, which the reply echoes.
    """
    return _header(GUE_PROBE, cookie) + struct.pack("!Q", nonce)


def probe_reply_nonce(payload: bytes, cookie: bytes) -> int | None:
    """Returns the nonce of a probe reply, or None for any other payload or a wrong cookie.

    Args:
        payload: the received UDP payload.
        cookie: the 8-byte cookie for the direction from the peer to this host.
    """
    return _reply_nonce(payload, GUE_PROBE_REPLY, cookie) if len(payload) == GUE_LEN + 8 else None


class Echo(IntEnum):
    """The echo field of a path probe: XG_ECHO_* of csrc/packet/decap.h."""

    NONE = 0
    OFFERED = 0x4501
    BY_PROGRAM = 0x4502
    BY_LOOP = 0x4503


def path_payload(
    cookie: bytes, size: int, largest: int, version: int, echo: Echo = Echo.NONE
) -> bytes:
    """Builds the UDP payload of a path MTU probe to a peer's tunnel port.

    Args:
        cookie: the 8-byte cookie for the direction from this host to the peer.
        size: the length in bytes to which the outer IP packet is padded.
        largest: the length in bytes of the largest probe that this host sends.
        version: the version of the outer IP header, 4 or 6.
        echo: offers echoes to the peer, or requests one.
    """
    header = _header(GUE_PATH, cookie) + struct.pack("!IH", largest, echo)
    return header.ljust(size - IP_LEN[version] - UDP_LEN, b"\0")


def query_payload(cookie: bytes, nonce: int, segment: bytes) -> bytes:
    """Builds the 84-byte UDP payload of a socket query to a peer's tunnel port.

    The peer's XDP program replies whether the peer's kernel has a socket for the segment's session.

    Args:
        cookie: the 8-byte cookie for the direction from this host to the peer.
        nonce: a number in 0..2^64-1, which the reply echoes.
        segment: the IP and TCP headers of one of the session's segments, 40 or 60 bytes.
    """
    inner = 4 if segment[0] >> 4 == 4 else 41
    header = _header(GUE_QUERY, cookie, inner) + struct.pack("!Q", nonce)
    return header + segment.ljust(QUERY_SEGMENT_LEN, b"\0")


def parse_query_reply(payload: bytes, cookie: bytes) -> tuple[int, KernelView] | None:
    """Parses the reply to a socket query into its nonce and the result of the peer's lookup.

    Returns None if the payload is not such a reply or has a wrong cookie.

    Args:
        payload: the received UDP payload.
        cookie: the 8-byte cookie for the direction from the peer to this host.
    """
    if len(payload) != GUE_LEN + 8 + QUERY_SEGMENT_LEN or payload[5] not in _VIEWS:
        return None
    nonce = _reply_nonce(payload, GUE_QUERY_REPLY, cookie, payload[5])
    return None if nonce is None else (nonce, _VIEWS[payload[5]])
