# SPDX-License-Identifier: BSD-2-Clause
"""Reads the `struct arrivals` of csrc/bpf/lib/arrivals.h."""

from __future__ import annotations

import re
import struct
from typing import Final

from pyxdp_gossip._native import SERVICE_SLOTS
from pyxdp_gossip.session import unpacked16

CLIENTS_ENOUGH, CHECKERS = 16, 4
FLAGS: Final = struct.Struct("=II")
NAMED: Final = struct.Struct("=16sQ")
NAMED_AT: Final = SERVICE_SLOTS + FLAGS.size


def pop_arrivals(memory: memoryview) -> tuple[dict[int, int], bool, bool]:
    """Reads and clears `clients` by slot, `has_opening` and `has_other`."""
    found, memory[:NAMED_AT] = bytes(memory[:NAMED_AT]), bytes(NAMED_AT)
    has_opening, has_other = map(bool, FLAGS.unpack_from(found, SERVICE_SLOTS))
    counts = re.finditer(rb"[^\0]", found[:SERVICE_SLOTS]) if has_opening else ()
    return {one.start(): one[0][0] for one in counts}, has_opening, has_other


def named_sources(memory: memoryview, now: int) -> dict[str, list[str]]:
    """Returns the latest client's address, and those that count as checkers; `now` is in ns."""
    client, *ignored = NAMED.iter_unpack(memory[NAMED_AT : NAMED_AT + (1 + CHECKERS) * NAMED.size])
    return {
        name: [str(unpacked16(address)) for address, until in sources if now < until]
        for name, sources in (("clients", [client]), ("ignored", ignored))
    }
