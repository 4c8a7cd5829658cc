# SPDX-License-Identifier: BSD-2-Clause
"""Reads the flags by which the XDP program notes the clients that the router sends here.

csrc/bpf/lib/arrivals.h defines the layout, and describes how health checks are left out.
"""

from __future__ import annotations

from typing import Final

from pyxdp_gossip.bpf.libbpf import BpfMap
from pyxdp_gossip.forward.hand_off import RULES

_HAS_OTHER: Final = RULES


class ArrivalFlags:
    """The flags of the map `arrivals`."""

    def __init__(self, arrivals: BpfMap) -> None:
        self._flags = memoryview(arrivals.memory())[: _HAS_OTHER + 1]

    def pop(self) -> tuple[set[int], bool]:
        """Clears the flags.

        Returns:
            The slots of the services to which a client has tried to open a session since the last
            call, and whether a client has sent any other packet.
        """
        flags, found, at = bytes(self._flags), set(), -1
        while (at := flags.find(1, at + 1)) >= 0:
            self._flags[at] = 0
            found.add(at)
        return found - {_HAS_OTHER}, _HAS_OTHER in found
