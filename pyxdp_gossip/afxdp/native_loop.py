# SPDX-License-Identifier: BSD-2-Clause
"""Runs the loop of `Forwarder.run` in slices, between which Python handles signals and checks."""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Sequence
from typing import Final

from pyxdp_gossip._native.rings import BurstLoop, FramePool
from pyxdp_gossip.afxdp.loop_waiter import CHECK_INTERVAL_S, WaitableSocket, deadline_of
from pyxdp_gossip.afxdp.umem import HINTS
from pyxdp_gossip.linux.bpf import failures

SIGNAL_INTERVAL_S: Final = 0.05  # Python runs signal handlers only in its main thread.


class NativeLoop:
    """The loop over some sockets' frame pools. It takes the arguments of `BurstLoop`."""

    def __init__(self, pools: Sequence[FramePool], bases: Sequence[int]) -> None:
        self._loop = BurstLoop(pools, bases)
        self._check_at = 0.0

    def run(
        self, handler: int, places: int, capacity: int, timeout_s: float | None,
        socket: WaitableSocket, must_return: Callable[[], object],
    ) -> int:  # fmt: skip
        """Works like `BurstLoop.run`, and periodically checks the forwarder and the interface."""
        if not capacity:
            raise ValueError("places is empty, expected at least one (offset, length) pair")
        if math.isnan(deadline := deadline_of(timeout_s)):
            raise ValueError("timeout_s is NaN, expected seconds or None")
        is_main = threading.current_thread() is threading.main_thread()
        slice_s = SIGNAL_INTERVAL_S if is_main else CHECK_INTERVAL_S
        while not must_return():
            if (now := time.monotonic()) >= self._check_at:
                self._check_at = now + CHECK_INTERVAL_S
                socket.check_bound()
            count = self._loop.run(handler, places, capacity, min(now + slice_s, deadline))
            if count < 0:
                raise failures.system_error("cannot forward", -count, HINTS)
            if count or time.monotonic() >= deadline:
                return count
        return 0
