# SPDX-License-Identifier: BSD-2-Clause
"""Defines the golden packets for services that only observe.

Each packet is passed unchanged, and its verdict records what forwarding would have done with it.
"""

from __future__ import annotations

from dataclasses import replace
from functools import cache
from typing import Final

from tests.golden.packets import Golden, plain_rows
from tests.golden.quic import quic_rows
from tests.golden.world import SERVICES

ALL_SLOTS: Final = frozenset(SERVICES.values())

OBSERVED_VERDICTS: Final = {
    "stray_forwarded": "observed_stray",
    "syn_forwarded": "observed_stray",
    "quic_forwarded": "observed_stray",
    "miss_flooded": "observed_miss",
    "miss_no_flood": "observed_miss",
    "icmp_forwarded": "observed_icmp",
    "icmp_flooded": "observed_icmp",
    "icmp_dropped": "observed_icmp",
    "dropped_no_flags": "observed_drop",
    "dropped_tiny_fragment": "observed_drop",
}
# Additional verdict mappings for the QUIC rows. An oversized packet whose connection id names
# another host is counted as a stray, because an observing service does not check the path MTU.
QUIC_VERDICTS: Final = {
    "too_big": "observed_stray",
    "too_big_answered": "observed_stray",
}


def _observed(row: Golden, verdicts: dict[str, str]) -> Golden:
    return replace(row, ending=verdicts.get(row.ending, row.ending), output=row.frame)


@cache
def observed_rows() -> tuple[Golden, ...]:
    """Returns the rows of packets from the router, for a POP in which all services only observe."""
    return (
        *(_observed(row, OBSERVED_VERDICTS) for row in plain_rows()),
        *(_observed(row, OBSERVED_VERDICTS | QUIC_VERDICTS) for row in quic_rows()),
    )
