# SPDX-License-Identifier: BSD-2-Clause
"""Allocates slots in the array of header templates, and tracks the slot of each host."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

from pyxdp_gossip._native import TEMPLATES, TemplateStruct
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.forward.encapsulation import CLIENT_MTU
from pyxdp_gossip.forward.templates import HeaderTemplate

FLOOD: Final = -1
"""The pseudo host id of the flood template."""

# A retired slot is only reused after this many other slots have been retired. A program that has
# just read the slot's index may still be copying the template from the slot.
RETIRED_MAX: Final = 256


class TemplateSlots:
    """Manages the slots of the array from which the programs copy outer headers.

    A template is never modified in place. Its replacement gets a new slot, and the old slot is
    retired for a grace period.

    Args:
        memory: The array's bytes, shared with the programs.
    """

    def __init__(self, memory: memoryview) -> None:
        self._memory = memory
        self._by_host: dict[int, int] = {}
        self._free = list(range(TEMPLATES - 1, -1, -1))
        self._retired: list[int] = []
        self._generation = 0
        self._narrow: set[int] = set()  # The hosts whose tunnel has no room for a full-size packet.

    def take_over(self, slots: Mapping[int, int]) -> None:
        """Adopts the slots that the previous agent published, given by host id."""
        for host, slot in slots.items():
            self.put(host, slot)
        used = set(slots.values())
        self._free = [slot for slot in self._free if slot not in used]

    @property
    def has_narrow_path(self) -> bool:
        """Whether a client's largest packet exceeds the MTU of any template in use."""
        return bool(self._narrow)

    def _is_narrow(self, slot: int) -> bool:
        fields = TemplateStruct.unpack(bytes(self._row(slot)))
        return fields.mtu < len(fields.header) - fields.l2_len + CLIENT_MTU

    def get(self, host: int) -> int | None:
        """Returns the slot of a host's template or of the flood template, or None."""
        return self._by_host.get(host)

    def of_hosts(self, hosts: Collection[int]) -> list[int]:
        """Returns the slots of the given hosts in host id order, skipping hosts without a slot."""
        return [self._by_host[host] for host in sorted(hosts) if host in self._by_host]

    def tunnel_port(self, slot: int) -> int:
        """Returns the UDP destination port of the template in a slot, or 0 if it has none."""
        template = HeaderTemplate.unpack(bytes(self._row(slot)))
        at = template.offsets.source_port if template else None
        return int.from_bytes(template.header[at + 2 : at + 4]) if template and at else 0

    def _row(self, slot: int) -> memoryview:
        return self._memory[slot * TemplateStruct.size : (slot + 1) * TemplateStruct.size]

    def write(self, template: HeaderTemplate) -> int:
        """Writes a template to a slot that no program reads, and returns that slot.

        Raises:
            HostError: No slot is free.
        """
        if not self._free:
            raise HostError(
                "too many hosts in the POP: the array of tunnel header templates is full"
            )
        slot = self._free.pop()
        self._generation += 1
        self._row(slot)[:] = template.pack(self._generation & 0xFFFFFFFF)
        return slot

    def put(self, host: int, slot: int | None) -> None:
        """Records that the programs use this slot for a host, and retires the host's old slot."""
        old = self._by_host.pop(host, None)
        self._narrow.discard(host)
        if slot is not None:
            self._by_host[host] = slot
            if self._is_narrow(slot):
                self._narrow.add(host)
        if old is not None:
            self._retired.append(old)
        if len(self._retired) > RETIRED_MAX:
            self._free.insert(0, self._retired.pop(0))
