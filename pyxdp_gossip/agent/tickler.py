# SPDX-License-Identifier: BSD-2-Clause
"""Asks the clients of a host that is gone for a sign, so that those that only wait are reset, too.

A client that only receives sends nothing once its server is gone, and its last acknowledgement may
have been forwarded to that server before the others knew. So it is sent a segment that fits no
connection. It answers with its own numbers, and the XDP program where these arrive lets the stack
reset it. A client whose session lives answers as well, and at most its server goes on. Samba's CTDB
does so at a failover, too, and calls it a tickle ACK. Clients of services that only observe are
left alone.

The host at which a client arrives floods its first packet, so all hosts see it. From then on that
host looks after the client (`reminders.py`), and the rounds leave it out.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from pyxdp_gossip._native import DOUBT, OVER, WAITS, SessionTable
from pyxdp_gossip.agent.client_packets import tcp_rows
from pyxdp_gossip.gossip.events import SessionsLost
from pyxdp_gossip.gossip.records import each_record, key_in
from pyxdp_gossip.session import Service
from pyxdp_gossip.units import NS_PER_MS

ROUNDS_MS: Final = (300, 3000, 9000)
"""After a host's death is known, which takes a second. Answers are lost while routers still send
them to the dead host: there is a round for BFD, and one each for BGP hold times of 3 and 9 s."""
LEARNS_MS: Final = 1000  # an agent that starts needs to hear which hosts are gone


@dataclass(frozen=True, slots=True)
class Tickles:
    """Clients to be asked.

    Attributes:
        keys: of their sessions, packed, by family.
        arrived: the keys to be left out; the agent's thread changes them during the round.
        services: `struct xg_service` by slot; zeros: its clients are left alone.
        share, shares: this host's of the keys.
    """

    keys: Mapping[int, bytearray]
    arrived: Container[bytes]
    services: bytes
    share: int
    shares: int


@dataclass(slots=True)
class _Round:
    """A host's clients, or those whose sessions it lost, are asked from `begins_at` on."""

    begins_at: int
    host: int
    lost: bool = True


class Tickler:
    """Says when which clients are asked. Each host of the POP asks its share, by their keys.

    Args:
        host: this host's id.
        tables: 4 and 6 → session table.
    """

    def __init__(self, host: int, tables: Mapping[int, SessionTable]) -> None:
        self._host = host
        self._tables = tables
        self._rounds: list[_Round] = []
        self._fates: dict[int, int] = {}
        self._arrived: set[bytes] = set()  # keys; the tables' size limits them

    def lost(self, event: SessionsLost, now: int) -> None:
        """A host lost its sessions, or the fate of its clients changed. If their silence ends in
        doubt, their answers lead to no reset, so the rounds begin again after it. Later doubts
        don't count: an agent that is late for a moment causes one."""
        host, fate, before = event.host, event.fate, self._fates.get(event.host)
        if (before, fate) != (WAITS, OVER):  # the host at which they arrived may have failed
            self._arrived.clear()
        if not event.was_dead:
            return
        if fate == WAITS or (fate == OVER and before == DOUBT):
            self._plan(host, [_Round(now + delay * NS_PER_MS, host) for delay in ROUNDS_MS])
        if fate != DOUBT or before != OVER:
            self._fates[host] = fate

    def arrived(self, records: bytes) -> None:
        """Take in struct xg_event records of clients whose packets have reached a living host."""
        if self._rounds:
            self._arrived.update(map(key_in, each_record(records)))

    def back(self, host: int, now: int) -> None:
        """A lost host is there again. If its sessions live, its kernel may wait for
        acknowledgements that were lost; if it was started anew, none does."""
        if any(one.host == host for one in self._rounds):
            self._plan(host, [_Round(now, host, lost=False)])

    def _plan(self, host: int, rounds: list[_Round]) -> None:
        others = [one for one in self._rounds if one.host != host]
        self._rounds = sorted([*others, *rounds], key=lambda one: one.begins_at)

    def agent_runs(self, now: int) -> None:
        """Another host has its agent again. What clients answered meanwhile may have arrived there
        and been forwarded to a host that is gone; so each such host's next round begins early."""
        soon = now + LEARNS_MS * NS_PER_MS
        early: dict[int, _Round] = {}
        for one in self._rounds:
            if one.begins_at > now:
                early.setdefault(one.host, one)
        for one in early.values():
            one.begins_at = min(one.begins_at, soon)
        self._rounds.sort(key=lambda one: one.begins_at)

    def next_round(
        self, helpers: Iterable[int], services: Mapping[int, Service], now: int
    ) -> Tickles | None:
        """The clients whose turn it is; None: nobody's. Call it only after the last round's end.

        Args:
            helpers: the other hosts whose agents run; they ask the rest.
            services: by slot.
        """
        if not self._rounds:
            self._arrived.clear()
        if not self._rounds or self._rounds[0].begins_at > now:
            return None
        one = self._rounds.pop(0)
        hosts = sorted({*helpers, self._host} - {one.host})  # a host that is back has no keys
        keys = {
            family: table.keys_of(one.host, lost=one.lost) for family, table in self._tables.items()
        }
        arrived = self._arrived if one.lost else ()
        return Tickles(keys, arrived, tcp_rows(services), hosts.index(self._host), len(hosts))
