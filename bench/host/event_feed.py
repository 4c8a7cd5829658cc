# SPDX-License-Identifier: BSD-2-Clause
"""Writes the events of made-up connections into the ring of a running agent."""

from __future__ import annotations

import json
import os
import struct
from typing import Any, Final

from bench.harness import programs
from pyxdp_gossip.event_records import EventKind
from pyxdp_gossip.linux.bpf.libbpf import BpfMap, run_program
from pyxdp_gossip.linux.bpf.links import PinnedLink
from pyxdp_gossip.popbox import commands, leftovers

FEED: Final = struct.Struct("=4I")  # struct feed of bpf/socket_events.bpf.c
FRAME: Final = bytes(64)


def _bpftool(*words: object) -> Any:
    return json.loads(commands.run("finding a map", ["bpftool", "-j", *map(str, words)]) or "null")


class EventFeed:
    """The connections of one host of this process's box. Its clients reset them at first."""

    def __init__(self, host: int) -> None:
        pins = leftovers.pin_folder(os.getpid()) / f"host-{host}"
        sockops = PinnedLink.find(pins / "sockops")
        assert sockops is not None
        used = _bpftool("prog", "show", "id", sockops.program_id)["map_ids"]
        sockops.close()
        # The agent does not pin its ring.
        (ring,) = (
            bpf_map["id"]
            for bpf_map in _bpftool("map", "show")
            if bpf_map["id"] in used and bpf_map.get("name") == "socket_events"
        )
        _bpftool("map", "pin", "id", ring, pins / "ring")
        shared = {name: BpfMap.pinned(pins / "maps" / name) for name in ("config", "counters")}
        shared["socket_events"] = BpfMap.pinned(pins / "ring")
        (pins / "ring").unlink()
        self._programs = programs.load("socket_events", shared=shared)
        for bpf_map in shared.values():
            os.close(bpf_map.fd)
        self._first_client = 11 << 24 | host << 16
        self.opened = self._closed = 0
        self._set_close_kind(EventKind.CLOSE)

    def close(self) -> None:
        """Frees the programs."""
        self._programs.close()

    def let_servers_close(self) -> None:
        """Makes the entries of all further closes linger."""
        self._set_close_kind(EventKind.CLOSE_LINGER)

    def _set_close_kind(self, kind: EventKind) -> None:
        state = FEED.pack(self.opened, self._closed, kind, self._first_client)
        self._programs.maps["feed"].update(bytes(4), state)

    def advance(self, opens: int, kept: int) -> None:
        """Opens some connections, and closes the oldest until at most `kept` are open."""
        closes = max(0, self.opened + opens - self._closed - kept)
        for name, count in (("open_one", opens), ("close_one", closes)):
            if count:
                run_program(self._programs.program_fd(name), FRAME, repeat=count)
        self.opened += opens
        self._closed += closes
