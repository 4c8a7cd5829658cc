# SPDX-License-Identifier: BSD-2-Clause
"""Manages the XDP program's slot in libxdp's dispatcher, which runs several programs on one device.

An entry program in the dispatcher tail-calls the XDP program through a pinned program array (see
linux/bpf/dispatcher.py and entry.py). A new agent replaces the program atomically by updating that
array.
"""

from __future__ import annotations

from pathlib import Path
from string import ascii_lowercase
from typing import Self

from pyxdp_gossip.agent.dataplane.programs.entry import PIN, EntryArray
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux.bpf import dispatcher
from pyxdp_gossip.linux.bpf.dispatcher import AttachedEntry
from pyxdp_gossip.linux.bpf.failures import checked
from pyxdp_gossip.linux.bpf.libxdp import lib


class DispatcherSlot(EntryArray):
    """A slot in the dispatcher, identified by its program array and used like a `PinnedLink`."""

    @classmethod
    def create(cls, pins: Path, program_fd: int, ifindex: int, mode: str, priority: int) -> Self:
        """Adds a dispatcher entry that tail-calls a program. The entry outlives this process.

        Args:
            pins: The folder in which the array is pinned.
            program_fd: The descriptor of a program from `HostMaps.load_for_dispatcher()`.
            mode: "native" or "skb".

        Raises:
            KernelError: The driver rejected the mode, or libxdp rejected the entry.
        """
        array = checked("cannot create a program array", lib.xg_chain_to(program_fd))
        slot = cls(pins / f"{PIN}{ifindex}", array)
        try:
            # The array is pinned first, because an entry without a pin could not be found again.
            slot.pin_at(slot.pin)
            dispatcher.attach(array, ifindex, mode, priority)
        except HostError:
            slot.unpin()
            raise
        return slot

    @property
    def _index(self) -> int:
        return int(self.pin.name.lstrip(ascii_lowercase))

    def _entries(self) -> list[AttachedEntry]:
        return dispatcher.entries(self._index, self.fd)

    @property
    def ifindex(self) -> int:
        """The interface index, or 0 if the interface was deleted or the entry was detached."""
        return self._index if self._entries() else 0

    def is_on(self, ifindex: int) -> bool:
        """Returns whether the entry is in this interface's dispatcher."""
        return self.ifindex == ifindex

    def replace(self, program_fd: int, priority: int) -> bool:
        """Replaces the program atomically. Returns False if the entry no longer exists."""
        found = self._entries()
        if found:
            self.set_program(program_fd)
        if any(entry.priority != priority for entry in found):
            self.renew(priority)
        return bool(found)

    def renew(self, priority: int) -> None:
        """Replaces the entry with a new one, which also installs a new dispatcher.

        Both entries are attached for a moment. A packet that the first entry passes is then
        classified again by the second.
        """
        old, mode = self._entries(), dispatcher.mode_on(self._index)
        if mode:
            dispatcher.attach(self.fd, self._index, mode, priority)
            self._detach_entries(old)

    def _detach_entries(self, entries: list[AttachedEntry]) -> None:
        for entry in entries:
            dispatcher.detach(entry.program, self._index)

    def remove(self) -> None:
        """Detaches the entry from the dispatcher, and removes the pin.

        Raises:
            KernelError: libxdp failed to detach the entry, which then passes all packets.
        """
        try:
            self._detach_entries(self._entries())
        finally:
            self.unpin()
