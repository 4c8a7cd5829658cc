# SPDX-License-Identifier: BSD-2-Clause
"""Checks the merge invariants each time that records are applied to a session table."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from pyxdp_gossip._native import (
    LINGER,
    ApplyResult,
    Entry,
    FollowResult,
    OwnershipLog,
    SessionTable,
)
from pyxdp_gossip.event_records import NO_SLOT, RECORD_BYTES, EventKind, session_key, unpack_records
from pyxdp_gossip.gossip.state.service_map import slot_of
from pyxdp_gossip.gossip.wire.codec import RECORD_KINDS, SectionKind, split_sections

HALF = 1 << 31  # Half the range of log positions, which wrap around and are compared modulo 2**32.


def outranks(left: Entry, right: Entry) -> bool:
    """Returns whether `left` wins over `right`. This reimplements the rule of csrc/records/merge.h.

    An open entry beats a lingering entry. Between two open entries, the later OPEN wins. The higher
    host id breaks a tie.
    """
    return _rank(left) > _rank(right)


def _rank(entry: Entry) -> tuple[bool, int, int]:
    is_open = not entry.flags & LINGER
    return is_open, entry.opened_at if is_open else 0, entry.owner


class CheckedLog:
    """Wraps an `OwnershipLog` and checks two invariants around each call that changes the table.

    * A record from one host, or made on its behalf, never removes or changes another host's entry.
      The only exception is a claim that outranks the entry. In particular, one host's release of a
      session does not delete another host's newer claim.
    * An owner's earlier record never replaces its later record.

    The wrapped methods take the same arguments as those of `OwnershipLog`.

    Args:
        violated: called with a description of each violation.
    """

    def __init__(
        self, log: OwnershipLog, table: SessionTable, host: int, violated: Callable[[str], None]
    ) -> None:
        self._log = log
        self._table = table
        self._host = host
        self._violated = violated
        self._seen: set[bytes] = set()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._log, name)

    def apply(
        self, sender: int, kind: int, body: bytes, translation: bytes, **rest: Any
    ) -> ApplyResult:
        """Applies one record section from another host."""
        before = self._entries_of(_keys([(kind, body)], translation))
        result = self._log.apply(sender, kind, body, translation, **rest)
        self._check_others(sender, before)
        self._check_order(sender, before)
        return result

    def follow(
        self, sender: int, payload: bytes, translation: bytes, beat: bytes, **rest: int
    ) -> FollowResult | None:
        """Applies a peer's next batch, its heartbeat, or both."""
        has_records = payload[0] == SectionKind.BATCH
        before = self._entries_of(
            _keys(split_sections(payload), translation) if has_records else []
        )
        followed = self._log.follow(sender, payload, translation, beat, **rest)
        if followed is not None:
            self._check_others(sender, before)
            self._check_order(sender, before)
        return followed

    def absorb(self, events: bytes, **rest: int) -> int:
        """Enters the events of this host's own sockets."""
        rows = unpack_records(events)
        before = self._entries_of(row.key for row in rows)
        for row in rows:
            if row.kind in (EventKind.OPEN, EventKind.CLAIM):  # These replace any entry.
                before.pop(row.key, None)
        consumed = self._log.absorb(events, **rest)
        self._check_others(self._host, before)
        return consumed

    def _prune_step(
        self, repairs: dict[int, tuple[bytes, int]], family: int, cursor: int
    ) -> tuple[int, int | None]:
        """Closes the sessions that some owners omitted when they resent digest buckets."""
        entries = self._entries_of(self._seen)
        before = {key: was for key, was in entries.items() if was and was.owner not in repairs}
        result = self._log._prune_step(repairs, family, cursor)
        self._check_others(min(repairs), before)
        return result

    def deny(self, owner: int, family: int, key: bytes, **rest: bool) -> bool:
        """Removes a session's entry, after the owner in that entry denied having the session."""
        before = self._entries_of((bytes(key),))
        was_there = self._log.deny(owner, family, key, **rest)
        self._check_others(owner, before)
        return was_there

    def _entries_of(self, keys: Iterable[bytes]) -> dict[bytes, Entry | None]:
        shown = {key: self._table.get(key) for key in keys}
        self._seen |= shown.keys()
        return shown

    def _check_others(self, sender: int, before: Mapping[bytes, Entry | None]) -> None:
        for key, was in before.items():
            if was is None or was.owner == sender:
                continue
            now = self._table.get(key)
            if now is None or (now.owner != was.owner and not outranks(now, was)):
                self._violated(f"host {sender} changed an entry of host {was.owner}")
            elif now.owner == was.owner and _announced_state(now) != _announced_state(was):
                self._violated(f"host {sender} rewrote an entry of host {was.owner}")

    def _check_order(self, sender: int, before: dict[bytes, Entry | None]) -> None:
        for key, was in before.items():
            now = self._table.get(key)
            if was is None or now is None or now.owner != sender:
                continue
            if (was.owner, was.epoch) == (sender, now.epoch) and _is_later(
                was.position, now.position
            ):
                self._violated(f"an older record from host {sender} replaced a newer record")


def _keys(sections: list[tuple[int, bytes]], translation: bytes) -> list[bytes]:
    """Returns the keys of the sessions that the records in `sections` refer to."""
    step = RECORD_BYTES[4]
    return [
        key
        for kind, body in sections
        if kind in RECORD_KINDS
        for at in range(0, len(body), step)
        if (key := _key(body[at : at + step], translation))
    ]


def _key(record: bytes, translation: bytes) -> bytes | None:
    """Returns a record's (8,) byte session key, or None if this host lacks its service."""
    slot = slot_of(translation, int.from_bytes(record[6:], "big"))
    port = int.from_bytes(record[4:6], "big")
    return None if slot == NO_SLOT else session_key(4, slot, port, record[:4].ljust(16, b"\0"))


def _announced_state(entry: Entry) -> tuple[int, int, int]:
    return entry.flags, entry.opened_at, entry.position


def _is_later(position: int, than: int) -> bool:
    return 0 < (position - than) % (1 << 32) < HALF
