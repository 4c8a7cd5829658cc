# SPDX-License-Identifier: BSD-2-Clause
"""Attaches a fixed entry program, which tail-calls the XDP program through a pinned array.

A restart, a table's growth and the first UDP service each load a new XDP program. Giving that
program to the driver would restart the NIC on some drivers (bnxt_xdp_set(), mana_xdp_set()), and a
bond would never free the old one (bond_xdp_set() in Linux 6.12). An update of the array is atomic,
and does not involve the driver. That matters because all hosts' tables grow in the same second.

The entry itself is replaced only if `next_program` changes the multi-buffer setting, or if a veth
or `vmxnet3` may have lost it. Its price is one more tail call for each packet. `bpftool prog` lists
two programs named `xg_redirect`, and only the larger one has the tables.

The kernel empties a program array once it has no open descriptor and no pin (bpf_map_put_uref() in
kernel/bpf/syscall.c). The entry then passes all packets.
"""

from __future__ import annotations

import errno
import os
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Final, Self

from pyxdp_gossip.errors import KernelError
from pyxdp_gossip.linux.bpf import libbpf, links
from pyxdp_gossip.linux.bpf.libbpf import BpfMap, BpfObject
from pyxdp_gossip.linux.bpf.libxdp import lib
from pyxdp_gossip.linux.bpf.links import PinnedLink

PROGRAM: Final = "xg_redirect"
ARRAY: Final = "dispatched"
# An array's pin has this prefix, followed by the interface index.
PIN: Final = "entry"
# An adopted pin may have this prefix instead, which it keeps until the host reboots.
PIN_OF_SEVERAL: Final = "uplink"
# The keys of the array. The second element of a link's array is the entry itself. It shows which
# link calls through the array, which the kernel would only report with CAP_SYS_ADMIN.
CALLED: Final = bytes(4)
CALLER: Final = (1).to_bytes(4, sys.byteorder)
LINK_ARRAY: Final = libbpf.MapShape(3, 4, 4, 2, 0)  # BPF_MAP_TYPE_PROG_ARRAY


def load(program_fd: int, *, is_multi_buffer: bool) -> BpfObject:
    """Loads an entry program with a new array that holds a program. The caller must close it.

    Args:
        is_multi_buffer: The setting of the called program. The entry must have the same one
            (bpf_prog_map_compatible() in kernel/bpf/core.c).
    """
    multi_buffer = PROGRAM if is_multi_buffer else ""
    sizes = {ARRAY: LINK_ARRAY.max_entries}
    entry = BpfObject("link_entry", max_entries=sizes, multi_buffer=multi_buffer)
    with ExitStack() as unused:
        unused.callback(entry.close)
        for key, fd in ((CALLED, program_fd), (CALLER, entry.program_fd(PROGRAM))):
            entry.maps[ARRAY].update(key, fd.to_bytes(4, sys.byteorder))
        unused.pop_all()
    return entry


def _program_id(array: BpfMap, key: bytes) -> int:
    """Returns the id of a program in an array, or 0 if that element is empty or missing."""
    return int.from_bytes(array.lookup(key) or b"", sys.byteorder)


def maps_behind(program_id: int) -> frozenset[int]:
    """Returns the ids of a program's maps. A link's entry also gets those of its called program."""
    maps = libbpf.maps_of(program_id)
    if len(maps) != 1 or (fd := lib.bpf_map_get_fd_by_id(*maps)) < 0:
        return maps
    try:
        array = BpfMap(ARRAY, fd, LINK_ARRAY.max_entries, LINK_ARRAY.value_size)
        if libbpf.map_shape(fd) != LINK_ARRAY or _program_id(array, CALLER) != program_id:
            return maps
        return maps | libbpf.maps_of(_program_id(array, CALLED))
    finally:
        os.close(fd)


def array_pins(pins: Path) -> list[Path]:
    """Returns the pins of all entries' arrays, sorted by name."""
    return sorted([*pins.glob(f"{PIN}*"), *pins.glob(f"{PIN_OF_SEVERAL}*")])


class EntryArray(libbpf.Pinned[Path]):
    """The program array of one entry program. The pin keeps the program in the array."""

    @property
    def _map(self) -> BpfMap:
        return BpfMap(self.pin.name, self.fd, max_entries=1, value_size=4)

    @property
    def caller_id(self) -> int:
        """The id of the link's entry program that uses the array, or 0 in libxdp's dispatcher."""
        return _program_id(self._map, CALLER)

    def set_program(self, program_fd: int) -> None:
        """Replaces the called program atomically."""
        self._map.update(CALLED, program_fd.to_bytes(4, sys.byteorder))

    def pin_at(self, pin: Path) -> None:
        """Pins the array, in place of any other array at that path."""
        self._map.pin(pin)

    def unpin(self) -> None:
        """Removes the pin, and closes the descriptor."""
        self.pin.unlink(missing_ok=True)
        self.close()


class EntryLink(PinnedLink):
    """An interface's XDP link, together with the array of its entry program.

    Attributes:
        array: None if the link has no entry with a pinned array.
    """

    def __init__(self, link: PinnedLink, array: EntryArray | None) -> None:
        super().__init__(link.pin, link.fd)
        self.array = array

    @classmethod
    def open(cls, pin: Path) -> Self | None:
        """Opens the link that a previous process pinned, or returns None if there is none."""
        link = PinnedLink.find(pin)
        if link is None:
            return None
        for array in filter(None, map(EntryArray.find, array_pins(pin.parent))):
            if array.caller_id == link.program_id:
                return cls(link, array)
            array.close()
        return cls(link, None)

    @classmethod
    def attach(cls, pin: Path, array_pin: Path, entry: BpfObject, ifindex: int, mode: str) -> Self:
        """Attaches an entry from `load` in the mode "native" or "skb". It outlives this process.

        Raises:
            KernelError: The kernel or the driver rejected the entry.
        """
        with ExitStack() as undo:
            array = EntryArray(array_pin, os.dup(entry.maps[ARRAY].fd))
            undo.callback(array.unpin)
            array.pin_at(array_pin)
            link = links.attach_xdp(pin, entry.program_fd(PROGRAM), ifindex, mode)
            undo.pop_all()
        return cls(link, array)

    def set_program(self, program_fd: int) -> bool:
        """Replaces the called program atomically. Returns False if that needs `set_entry`."""
        if self.array is None:
            return False
        try:
            self.array.set_program(program_fd)
        except KernelError as error:
            if error.code != errno.EINVAL:  # EINVAL means that the multi-buffer setting differs.
                raise
            return False
        return True

    def set_entry(self, array_pin: Path, entry: BpfObject) -> bool:
        """Gives the driver an entry from `load`. Returns False if the link cannot be used for it.

        Args:
            array_pin: The path for the new array, unless there is an old array to replace.

        Raises:
            KernelError: The driver rejected the entry. The old program stays attached.
        """
        old = self.array
        new = EntryArray(old.pin if old else array_pin, os.dup(entry.maps[ARRAY].fd))
        with ExitStack() as undo:
            if old:
                undo.callback(old.pin_at, old.pin)
            undo.callback(new.unpin)
            # The array is pinned first, because this process may be killed while the NIC restarts.
            new.pin_at(new.pin)
            if not self.replace(entry.program_fd(PROGRAM)):
                return False
            undo.pop_all()
        self.array = new
        if old:
            old.close()
        return True

    def remove(self) -> None:
        """Detaches the entry, and removes the pins of the link and of the array."""
        super().remove()
        if self.array:
            self.array.unpin()

    def close(self) -> None:
        """Closes the descriptors. The pins keep the programs attached."""
        super().close()
        if self.array:
            self.array.close()
