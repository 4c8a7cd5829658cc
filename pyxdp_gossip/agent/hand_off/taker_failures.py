# SPDX-License-Identifier: BSD-2-Clause
"""Reads the map `taker_failures`, in which the XDP program counts unanswered hand-offs."""

from __future__ import annotations

import struct
from typing import Final, NamedTuple

from pyxdp_gossip.bpf.libbpf import BpfMap

_KEY: Final = struct.Struct("=HH")  # struct taker_key
_VALUE: Final = struct.Struct("=3Q")  # struct taker_failures


class TakerFailures(NamedTuple):
    """The clients of a service that have retransmitted since a client last got a taker's reply.

    Attributes:
        first_ns, last_ns: When the first and the last of them did, in ns of CLOCK_MONOTONIC.
    """

    slot: int
    host: int
    first_ns: int
    last_ns: int
    clients: int


def read_failures(failures: BpfMap) -> list[TakerFailures]:
    """Returns the takers that have failures. The map is usually empty."""
    values = ((key, failures.lookup(key)) for key in set(failures.each_key()))
    return [TakerFailures(*_KEY.unpack(key), *_VALUE.unpack(one)) for key, one in values if one]


def clear_failures(failures: BpfMap, slot: int, host: int) -> None:
    """Forgets a taker's failures."""
    failures.delete(_KEY.pack(slot, host))
