# SPDX-License-Identifier: BSD-2-Clause
"""Finds the clients whose TCP segments this host has forwarded recently."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

from pyxdp_gossip._native import session_hash
from pyxdp_gossip.agent.dataplane.maps.lost_clients import hash_key
from pyxdp_gossip.linux.bpf.libbpf import BpfMap
from pyxdp_gossip.units import NS_PER_S

# The layout of `union retransmits` in csrc/bpf/lib/retransmits.h.
TAG_BITS: Final = 24
TICK_SHIFT: Final = 24
TICK_MASK: Final = 0xFFFF
SEQ_BIT, ACK_BIT = 40, 41
ENTRIES_PER_LINE: Final = 8

RECENT_TICKS: Final = 60 * NS_PER_S >> TICK_SHIFT
"""The age up to which a cache entry counts as recent.

A client may wait this long for the response to a forwarded request. The tick counter wraps after
18 minutes, so a much older entry may also count as recent."""


def recently_forwarded(
    maps: Mapping[str, BpfMap], family: int, find_keys: Callable[[bytes], Iterable[bytes]], now: int
) -> Iterator[tuple[bytes, int, int]]:
    """Yields the sessions that have a recent entry in the XDP program's retransmission cache.

    The cache has 65,536 entries of 64 bits. Any thread may call this function.

    Args:
        find_keys: Returns the session table keys to look up. It gets a bitmap of the entries' tags,
            which are the top bits of the keys' hashes, and may leave out keys with other tags.
        now: CLOCK_MONOTONIC in ns.

    Yields:
        The session's key, the top bit of its last sequence number, and the top bit of its last
        acknowledgement number. Each bit is given as 0 or 2**31.
    """
    with maps["retransmits"].memory() as memory:
        entries = memoryview(memory[:]).cast("Q")
    ages = ((_age(entry, now), index) for index, entry in enumerate(entries) if entry)
    oldest_first = sorted((aged for aged in ages if aged[0] <= RECENT_TICKS), reverse=True)
    newest = {
        (index // ENTRIES_PER_LINE, entries[index] % (1 << TAG_BITS)): entries[index]
        for _, index in oldest_first
    }
    if not newest:
        return
    tags = bytearray((1 << TAG_BITS) // 8)
    for _line, tag in newest:
        tags[tag >> 3] |= 1 << (tag & 7)
    secret = hash_key(maps, family)
    for key in find_keys(bytes(tags)):
        hashed = session_hash(secret, key)
        if entry := newest.get(
            (hashed % len(entries) // ENTRIES_PER_LINE, hashed >> 64 - TAG_BITS)
        ):
            yield key, (entry >> SEQ_BIT & 1) << 31, (entry >> ACK_BIT & 1) << 31


def _age(entry: int, now: int) -> int:
    return (now >> TICK_SHIFT) - (entry >> TAG_BITS) & TICK_MASK
