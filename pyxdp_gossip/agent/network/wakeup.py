# SPDX-License-Identifier: BSD-2-Clause
"""Wakes the agent only for urgent gossip, using the filter csrc/bpf/gossip_wakeup.bpf.c."""

from __future__ import annotations

from contextlib import ExitStack, closing
from typing import Final

from pyxdp_gossip._native import EventRing
from pyxdp_gossip.agent.network.sockets import GossipSocket
from pyxdp_gossip.bpf.libbpf import BpfObject
from pyxdp_gossip.descriptors.closing import Closing

PROGRAM: Final = "xg_gossip_call"
ZERO_COUNT: Final = bytes(8)


class GossipWakeup(Closing):
    """A context manager that attaches the wake-up filter to the gossip sockets.

    Raises:
        HostError: the kernel refuses the program.
    """

    def __init__(self, gossip: GossipSocket) -> None:
        with ExitStack() as stack:
            loaded = stack.enter_context(closing(BpfObject("gossip_wakeup")))
            ring = loaded.maps["calls"]
            self._ring = EventRing(ring.fd, ring.max_entries)
            self._deferred_count = memoryview(loaded.maps["quiet"].memory())[: len(ZERO_COUNT)]
            self._fileno = ring.fd
            gossip.attach_filter(loaded.program_fd(PROGRAM))
            self._stack = stack.pop_all()

    def close(self) -> None:
        """Closes the filter's program and maps."""
        self._stack.close()

    def fileno(self) -> int:
        """Returns a descriptor that is readable from a wake-up until the next `clear`."""
        return self._fileno

    def clear(self) -> None:
        """Clears the pending wake-ups. Call it just before reading the gossip sockets."""
        self._deferred_count[:] = ZERO_COUNT
        # The filter wakes the agent by reserving a ring record and then discarding it. A read skips
        # all discarded records, so one read empties the ring.
        self._ring.read(1)
