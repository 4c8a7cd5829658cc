# SPDX-License-Identifier: BSD-2-Clause
"""Opens the counters and tables of a host's attached XDP program, whichever process loaded it.

The maps are read through read-only mappings and then copied. A `SessionTable` cleans up the memory
that it adopts. If it were built directly on the live map, it would hide the state that the agent
left there.
"""

import ctypes
import ctypes.util
import json
import mmap
import os
from collections.abc import Callable
from pathlib import Path
from typing import Final

from pyxdp_gossip._native import (
    OWNER_STATES_BYTES,
    QUEUE_BYTES,
    QUEUES,
    Entry,
    OwnerStates,
    SessionTable,
    pack_key4,
    pack_key6,
    session_hash,
)
from pyxdp_gossip.agent.dataplane.maps.counters import read_counters
from pyxdp_gossip.agent.dataplane.programs.entry import array_pins
from pyxdp_gossip.forward.stats import NAMES
from pyxdp_gossip.linux.bpf.libbpf import BpfMap
from pyxdp_gossip.popbox import Box, leftovers
from pyxdp_gossip.popbox.commands import run
from pyxdp_gossip.session import Session
from tests.kernel.called_program import called_program, link_ids

# Maps each address family to the slot of its service, in the order that the box configures them.
SLOTS: Final = {4: 0, 6: 1}
WANTED: Final = frozenset({"counters", "owners", "queues", "sessions4", "sessions6", "flow_slots"})

_libbpf = ctypes.CDLL(ctypes.util.find_library("bpf"))


def pins_of(host: int) -> Path:
    """Returns a host's pin folder."""
    return leftovers.pin_folder(os.getpid()) / f"host-{host}"


def program_id(box: Box, host: int, pin: str = "xdp") -> int:
    """Returns the id of the program behind a host's pinned link."""
    return link_ids(pins_of(host) / pin)["prog_id"]


def forwarding_program(box: Box, host: int) -> int:
    """Returns the id of a host's real XDP program, which an entry program may call."""
    pins = pins_of(host)
    return called_program(pins) if array_pins(pins) else program_id(box, host)


class HostMaps:
    """The maps of the program currently attached on a host. A new agent may create other maps."""

    def __init__(self, box: Box, host: int) -> None:
        argv = ["bpftool", "-j", "prog", "show", "id", str(forwarding_program(box, host))]
        identifiers = json.loads(run("reading a program", argv))["map_ids"]
        shown = json.loads(run("reading the maps", ["bpftool", "-j", "map", "show"]))
        attached = {row["name"]: row for row in shown
                    if row["id"] in identifiers and row.get("name") in WANTED}  # fmt: skip
        self.counters_id: int = attached["counters"]["id"]
        self._maps = {
            name: BpfMap(
                name,
                _libbpf.bpf_map_get_fd_by_id(row["id"]),
                row["max_entries"],
                row["bytes_value"],
            )
            for name, row in attached.items()
        }
        self._readable: dict[str, mmap.mmap] = {}

    def close(self) -> None:
        for mapping in self._readable.values():
            mapping.close()
        for opened in self._maps.values():
            os.close(opened.fd)

    def counters(self) -> dict[str, int]:
        """Returns the data path's counters by name."""
        queues = self._bytes("queues", QUEUES * QUEUE_BYTES)
        return dict(
            zip(NAMES, read_counters(self._maps["counters"], memoryview(queues)), strict=True)
        )

    def _bytes(self, name: str, length: int) -> bytes:
        """Returns a copy of the first `length` bytes of a map's memory."""
        if name not in self._readable:
            descriptor = self._maps[name].fd
            size = -(-length // mmap.PAGESIZE) * mmap.PAGESIZE
            self._readable[name] = mmap.mmap(descriptor, size, prot=mmap.PROT_READ)
        return self._readable[name][:length]

    def _copy(self, family: int) -> tuple[SessionTable, bytearray]:
        """Returns a copy of the host's session table, and the memory that holds the copy."""
        owners = OwnerStates(memory=bytearray(self._bytes("owners", OWNER_STATES_BYTES)))
        buckets = self._maps[f"sessions{family}"].max_entries - 1
        length = SessionTable.required_bytes(family, buckets)
        memory = bytearray(self._bytes(f"sessions{family}", length))
        return SessionTable(family, buckets, owners, memory=memory, adopt=True), memory

    def tamper(self, family: int, change: Callable[[SessionTable], object]) -> None:
        """Modifies the host's table without involving its agent. Writes only the changed words."""
        table, memory = self._copy(family)
        before = memoryview(bytes(memory)).cast("Q")
        change(table)
        after = memoryview(memory).cast("Q")
        with self._maps[f"sessions{family}"].memory() as live:
            words = memoryview(live).cast("Q")
            for index, (old, new) in enumerate(zip(before, after, strict=True)):
                if old != new:
                    words[index] = new
            words.release()

    def overwrite_syn(self, session: Session) -> None:
        """Gives the session's slot in `flow_slots` to another session, as a SYN flood does."""
        self._set_flow_slot(session, b"\x55" * 4 + b"\x50" * 4 + bytes(24))

    def clear_syn(self, session: Session) -> None:
        """Empties the session's slot in `flow_slots`, which another session may occupy."""
        self._set_flow_slot(session, bytes(32))

    def _set_flow_slot(self, session: Session, value: bytes) -> None:
        header = self._bytes(f"sessions{session.family}", 32)
        index = (
            session_hash(header[16:32], session_key(session)) % self._maps["flow_slots"].max_entries
        )
        self._maps["flow_slots"].update(index.to_bytes(4, "little"), value)

    def add_unreachable_owner(self, host: int) -> None:
        """Marks a nonexistent host as an active owner, to which there is no path."""
        with self._maps["owners"].memory() as live, memoryview(live) as memory:
            states = memory[:OWNER_STATES_BYTES]
            OwnerStates(memory=states).activate(host)
            states.release()

    def entry(self, session: Session, slot: int | None = None) -> Entry | None:
        """Returns the session's entry in the host's table. `slot` selects a non-default service."""
        return self._copy(session.family)[0].get(session_key(session, slot))


def session_key(session: Session, slot: int | None = None) -> bytes:
    """Returns a session's table key. The service is the box's default unless `slot` is given."""
    pack = pack_key4 if session.family == 4 else pack_key6
    service_slot = SLOTS[session.family] if slot is None else slot
    return pack(session.client.packed, session.client_port, service_slot)
