# SPDX-License-Identifier: BSD-2-Clause
"""Charges an agent CPU time for its work, so that an overloaded agent runs late.

The work is counted and never timed, so a seed gives the same run on every machine. The prices, in
ns, are rough figures for a 2 GHz Xeon.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

from pyxdp_gossip._native import OwnershipLog, SessionTable
from pyxdp_gossip.gossip.events import ProbeWanted, ResetWanted, SocketQueryWanted
from pyxdp_gossip.gossip.state.member import Member
from pyxdp_gossip.gossip.wire.header import FLAG_PLAIN, DatagramType

ITERATION_COST_NS: Final = 50_000
MEMBER_COST_NS: Final = 400  # The price of each step of a loop over the members.
SLOT_COST_NS: Final = 3  # The price of each slot that a scan of a session table passes.
SLOTS_PER_INDEX_WORD: Final = 64  # A word of the index of a host's own entries costs as one slot.
RECORD_COST_NS: Final = 200  # The price of each event from the kernel.
COPY_COST_NS: Final = 5_000  # The price of the system call for each copy of a datagram.
DATAGRAM_COSTS_NS: Final[Mapping[int, tuple[int, int]]] = {
    DatagramType.LOG: (15_000, 15),
    DatagramType.MEMBERSHIP: (40_000, 150),
    DatagramType.SNAPSHOT: (30_000, 25),
}
"""The price of reading or writing a datagram, and the price of each of its bytes.

Native code handles the records of logs and snapshots. Python handles each service, member and
accusation of a MEMBERSHIP datagram.
"""
EVENT_COSTS_NS: Final[Mapping[type, int]] = {
    ProbeWanted: 100_000,
    SocketQueryWanted: 200_000,
    ResetWanted: 500_000,
}
"""The prices of a core's events, measured on an EPYC CPU with 25,000 clients of a dead host."""


def datagram_cost_ns(data: bytes) -> int:
    """Returns the CPU time for reading or writing a datagram."""
    other = DATAGRAM_COSTS_NS[DatagramType.LOG]
    fixed, per_byte = DATAGRAM_COSTS_NS.get(data[1] & ~FLAG_PLAIN, other)
    return fixed + per_byte * len(data)


class Cpu:
    """Accounts for the CPU time of one host's agents.

    Attributes:
        share: the part of a core that the agent gets.
        used_ns: the CPU time of all work so far.
    """

    def __init__(self, share: float = 1.0) -> None:
        self.share = share
        self.used_ns = self._elapsed_ns = 0

    def pop_duration_ns(self) -> int:
        """Returns how long the work since the previous call takes."""
        work, self._elapsed_ns = self.used_ns - self._elapsed_ns, self.used_ns
        return int(work / self.share)


class MeteredMembers(dict[int, Member]):
    """Holds a core's members by id, and charges for the loops over them."""

    def __init__(self, members: Mapping[int, Member], cpu: Cpu) -> None:
        super().__init__(members)
        self._cpu = cpu

    def values(self) -> Iterator[Member]:  # type: ignore[override]
        for member in super().values():
            self._cpu.used_ns += MEMBER_COST_NS
            yield member


class MeteredLog:
    """Wraps an `OwnershipLog`, and charges for the slots of the IPv4 table that its calls scan."""

    def __init__(self, log: OwnershipLog, table: SessionTable, cpu: Cpu) -> None:
        self._log = log
        self._table = table
        self._cpu = cpu

    def __getattr__(self, name: str) -> Any:
        if name in ("select", "prune", "drop_services"):  # These calls scan the whole table.
            self._charge(0, None)
        return getattr(self._log, name)

    def shard(self, family: int, *rest: Any) -> tuple[bytes, int | None]:
        """Returns the next part of a snapshot. The last part pays for the walk of the index."""
        records, end = self._log.shard(family, *rest)
        if family == 4 and end is None:
            self._charge(0, self._table.capacity // SLOTS_PER_INDEX_WORD)
        return records, end

    def _prune_step(
        self, repairs: dict[int, tuple[bytes, int]], family: int, cursor: int
    ) -> tuple[int, int | None]:
        closed, end = self._log._prune_step(repairs, family, cursor)
        if family == 4:
            self._charge(cursor, end)
        return closed, end

    def _drop_step(self, slots: set[int], family: int, cursor: int) -> tuple[int, int | None]:
        dropped, end = self._log._drop_step(slots, family, cursor)
        if family == 4:
            self._charge(cursor, end)
        return dropped, end

    def _charge(self, start: int, end: int | None) -> None:
        slots = (self._table.capacity if end is None else end) - start
        self._cpu.used_ns += slots * SLOT_COST_NS
