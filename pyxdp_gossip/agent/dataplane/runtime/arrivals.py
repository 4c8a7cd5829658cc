# SPDX-License-Identifier: BSD-2-Clause
"""Reads the `struct xg_arrivals`, which csrc/bpf/lib/arrivals.h fills."""

from __future__ import annotations

import re
from typing import Final

from pyxdp_gossip._native.structs import codec_of, offset_of
from pyxdp_gossip.addresses import unpacked16

CLIENTS_ENOUGH: Final = 16
_RESULTS: Final = codec_of("xg_arrivals", "clients", "has_opening", "has_other")
_SOURCES: Final = codec_of("xg_arrivals", "last_client", "ignored")
_SOURCE: Final = codec_of("xg_named_source", "address_be", "until_ns")
_RESULTS_BYTES: Final = offset_of("xg_arrivals", "last_client")  # The sources follow the results.


def pop_arrivals(memory: memoryview) -> tuple[dict[int, int], bool, bool]:
    """Reads and clears `clients` by slot, `has_opening` and `has_other`."""
    clients, has_opening, has_other = _RESULTS.unpack_from(memory)
    memory[:_RESULTS_BYTES] = bytes(_RESULTS_BYTES)
    counts = re.finditer(rb"[^\0]", clients) if has_opening else ()
    return {match.start(): match[0][0] for match in counts}, bool(has_opening), bool(has_other)


def named_sources(memory: memoryview, now: int) -> dict[str, list[str]]:
    """Returns the latest client's address, and those that count as checkers; `now` is in ns."""
    client, ignored = map(_SOURCE.iter_unpack, _SOURCES.unpack_from(memory))
    return {
        name: [str(unpacked16(address)) for address, until in sources if now < until]
        for name, sources in (("clients", client), ("ignored", ignored))
    }
