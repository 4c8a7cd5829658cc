# SPDX-License-Identifier: BSD-2-Clause
"""Reads and writes the rules by which new connections are handed to other hosts."""

from __future__ import annotations

import struct
from collections.abc import Iterable, Sequence
from enum import IntEnum
from ipaddress import ip_network
from typing import TYPE_CHECKING, Final

from pyxdp_gossip._native import EXEMPT_MAX, SERVICE_SLOTS, TAKERS_MAX
from pyxdp_gossip._native.structs import codec_of, offset_of, size_of
from pyxdp_gossip.addresses import Prefix, packed16, unpacked16

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer


def _offsets(name: str, *fields: str) -> list[int]:
    return [offset_of(name, field) for field in fields]


HAND_OFF_BYTES: Final = size_of("xg_hand_off")
_IS_ON_AT, _EXEMPT_COUNT_AT, _EXEMPT_AT, _RULES_AT = _offsets(
    "xg_hand_off", "is_on", "exempt_count", "exempt", "rules"
)
_RULE_BYTES: Final = size_of("xg_hand_off_rule")
_COUNT, _PREFERRED, _REFUSAL, _LISTENER, _LISTENER_REFUSAL, _TAKERS = _offsets(
    "xg_hand_off_rule", "count", "preferred", "refusal", "listener", "listener_refusal", "takers"
)
_WORD: Final = struct.Struct("=I")
_PREFIX: Final = codec_of("xg_prefix", "address_be", "mask_be")


class Refusal(IntEnum):
    """The reason why a host does not want a service's new connections (`enum xg_refusal`)."""

    NONE = 0
    DRAINING = 1
    CHECK_FAILED = 2
    NO_VIP = 3
    NO_LISTENER = 4
    BUSY = 5


class ListenerLookup(IntEnum):
    """What the XDP program's lookup of a service's listener means (`enum xg_listener`)."""

    UNSEEN = 0
    """A failed lookup proves nothing, until one has succeeded."""
    EXPECTED = 1
    """A failed lookup means that the listener is gone."""
    IGNORED = 2
    """No lookup is made, because a NAT rule decides who serves the connections."""


class HandOffRules:
    """The hand-off rule of each service, by slot. Packets may be handled while rules change.

    Args:
        memory: a `struct xg_hand_off`. By default, a new one in which the hand-off is off.

    Attributes:
        memory: (HAND_OFF_BYTES,) bytes, for a `Forwarder`.
    """

    def __init__(self, memory: WriteableBuffer | None = None) -> None:
        self.memory = memoryview(bytearray(HAND_OFF_BYTES) if memory is None else memory)
        self.memory = self.memory[:HAND_OFF_BYTES]

    @property
    def is_on(self) -> bool:
        """Whether this host hands off and takes connections."""
        return any(_WORD.unpack_from(self.memory, _IS_ON_AT))

    def switch(self, is_on: bool) -> None:
        """Switches the hand-off on or off."""
        _WORD.pack_into(self.memory, _IS_ON_AT, is_on)

    @property
    def exempt(self) -> list[Prefix]:
        """The prefixes whose clients are never handed off."""
        (count,) = _WORD.unpack_from(self.memory, _EXEMPT_COUNT_AT)
        found = []
        for address, mask in _PREFIX.iter_unpack(self.memory[_EXEMPT_AT:][: count * _PREFIX.size]):
            network, host_bits = unpacked16(address), 128 - int.from_bytes(mask).bit_count()
            found.append(ip_network((network, network.max_prefixlen - host_bits)))
        return found

    def set_exempt(self, prefixes: Sequence[Prefix]) -> None:
        """Replaces the exempt prefixes.

        Raises:
            ValueError: there are more than EXEMPT_MAX.
        """
        if len(prefixes) > EXEMPT_MAX:
            raise ValueError(f"{len(prefixes)} exempt prefixes, expected at most {EXEMPT_MAX}")
        for index, prefix in enumerate(prefixes):
            mask = (1 << 128) - prefix.num_addresses
            at = _EXEMPT_AT + index * _PREFIX.size
            _PREFIX.pack_into(self.memory, at, packed16(prefix.network_address), mask.to_bytes(16))
        _WORD.pack_into(self.memory, _EXEMPT_COUNT_AT, len(prefixes))

    def _rule(self, slot: int) -> memoryview:
        at = _RULES_AT + slot % SERVICE_SLOTS * _RULE_BYTES
        return self.memory[at : at + _RULE_BYTES]

    def takers(self, slot: int) -> list[int]:
        """Returns the ids of the hosts that get the service's connections.

        While this host wants the connections, the result has all hosts that might get them.
        """
        rule = self._rule(slot)
        hosts = list(rule[_TAKERS:].cast("H")[: rule[_COUNT]])
        if not self.refusal(slot):
            return hosts
        is_gone = rule[_LISTENER_REFUSAL] == Refusal.NO_LISTENER
        return hosts[: rule[_PREFERRED]] or (hosts if is_gone else [])

    def set_takers(self, slot: int, hosts: Sequence[int], last_choice: Sequence[int] = ()) -> None:
        """Sets the service's takers, of which the first TAKERS_MAX count.

        Args:
            last_choice: further takers, which only get connections that find no listener here.
        """
        self.set_shared_takers([slot], hosts, last_choice)

    def set_shared_takers(
        self, slots: Iterable[int], hosts: Sequence[int], last_choice: Sequence[int]
    ) -> None:
        """Works like `set_takers` for many services that have the same takers."""
        memory, both = self.memory, [*hosts, *last_choice][:TAKERS_MAX]
        packed = struct.pack(f"={len(both)}H", *both)
        counts, end = (len(both), min(len(hosts), TAKERS_MAX)), _TAKERS + len(packed)
        for slot in slots:
            at = _RULES_AT + slot % SERVICE_SLOTS * _RULE_BYTES
            # Unlike `pack_into`, the assignment does not zero the bytes first, which means host 0.
            memory[at + _TAKERS : at + end] = packed
            memory[at + _COUNT], memory[at + _PREFERRED] = counts

    def refusal(self, slot: int) -> Refusal:
        """Returns why the service's last new connection was refused, or the next one will be."""
        rule = self._rule(slot)
        return Refusal(rule[_REFUSAL] or rule[_LISTENER_REFUSAL])

    def set_refusal(self, slot: int, refusal: Refusal) -> None:
        """Sets a reason that applies whatever the lookup of the listener finds."""
        self._rule(slot)[_REFUSAL] = refusal

    def set_listener(self, slot: int, lookup: ListenerLookup, *, is_gone: bool) -> None:
        """Sets what is known of the listener. The XDP program updates it with each lookup."""
        rule = self._rule(slot)
        rule[_LISTENER] = lookup
        rule[_LISTENER_REFUSAL] = Refusal.NO_LISTENER if is_gone else Refusal.NONE

    def clear(self) -> None:
        """Switches the hand-off off, and removes all rules."""
        self.switch(False)
        self.memory[:] = bytes(HAND_OFF_BYTES)
