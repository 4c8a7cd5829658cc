# SPDX-License-Identifier: BSD-2-Clause
"""Lowers the default rate limits on floods where each flood needs many unicast copies."""

from __future__ import annotations

from typing import Final

FULL_RATE_COPIES: Final = 16
"""The most copies of a flood at which the default limits apply in full. A scan thus makes a host
send at most 160,000 packets a second, which one AF_XDP loop can do in copy mode. If all hosts are
scanned, each also receives that many, whatever the size of the POP."""


class DefaultLimit(int):
    """A limit that the operator has not set. It stays a number for the programs that read it."""

    __slots__ = ()


def floods_per_s(limit: int, copies: int) -> int:
    """Returns the rate that a limit allows if each flood is copied to `copies` hosts."""
    if isinstance(limit, DefaultLimit):
        return limit * FULL_RATE_COPIES // max(copies, FULL_RATE_COPIES)
    return limit
