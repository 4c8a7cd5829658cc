# SPDX-License-Identifier: BSD-2-Clause
"""Reads the map `taker_failures`, in which XDP counts hand-offs until one succeeds."""

from __future__ import annotations

from typing import Final, NamedTuple

from pyxdp_gossip._native.structs import codec_of
from pyxdp_gossip.linux.bpf.libbpf import BpfMap
from pyxdp_gossip.units import NS_PER_S

_KEY: Final = codec_of("xg_taker_key", "slot", "host")
_VALUE: Final = codec_of("xg_taker_failures", "first_ns", "last_ns", "count")
_LIFETIME_NS: Final = 10 * NS_PER_S  # FAILURES_LIFETIME_NS


class TakerFailures(NamedTuple):
    """The clients of a service that were handed to a taker since its last success.

    Attributes:
        first_ns, last_ns: When the first and the last of them came, in ns of CLOCK_MONOTONIC.
    """

    slot: int
    host: int
    first_ns: int
    last_ns: int
    clients: int


def read_failures(failures: BpfMap, now: int) -> list[TakerFailures]:
    """Returns the takers that have failures, and deletes the other entries.

    The map is empty unless this host hands off.
    """
    found = []
    for key in set(failures.each_key()):
        value = failures.lookup(key) or bytes(_VALUE.size)
        entry = TakerFailures(*_KEY.unpack(key), *_VALUE.unpack(value))
        if entry.clients and now - entry.last_ns < _LIFETIME_NS:
            found.append(entry)
        else:
            failures.delete(key)
    return found


def clear_failures(failures: BpfMap, slot: int, host: int) -> None:
    """Forgets a taker's failures."""
    failures.delete(_KEY.pack(slot, host))
