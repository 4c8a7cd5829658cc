# SPDX-License-Identifier: BSD-2-Clause
"""Enlarges a session table while packets flow, without stopping the agent.

The kernel cannot resize a map, and a program cannot switch to another map. So a growth has three
stages:

1. A thread creates the larger map, and loads programs that use it and share all other maps.
2. The agent's thread copies the entries, a few at a time. Meanwhile it writes each change to both
   maps (csrc/table/session_growth.h).
3. The new programs replace the attached ones, and the old map is freed.

Both maps are complete during the last stage. The XDP program is replaced behind its entry program
(programs/entry.py), so the driver is not involved and no packet is lost.

In libxdp's dispatcher, a growth pauses the agent for one program load.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from pyxdp_gossip.agent.dataplane.maps.host_maps import HostMaps, LargerTable
from pyxdp_gossip.errors import HostError

STEP_S: Final = 0.03  # The copying pauses after this time, so that the agent can read its events.
SLOTS_PER_CALL: Final = 16  # At first each entry may cause the fault of a huge page, for 3 ms.


class TableGrowth:
    """One growth of one table. The constructor starts it, and `step` advances it.

    Args:
        family: The table's address family, 4 or 6.
        buckets: The new size.
        replace_programs: Attaches and pins the programs and maps that `maps` has at that time.
    """

    def __init__(
        self, maps: HostMaps, family: int, buckets: int, replace_programs: Callable[[], None]
    ) -> None:
        self._maps = maps
        self._family = family
        self._buckets = buckets
        self._table = maps.tables[family]
        self._replace_programs = replace_programs
        self._larger: LargerTable | None = None
        self._is_in_maps = False
        loader = ThreadPoolExecutor(1, "pyxdp-gossip-load")
        self._loading = loader.submit(maps.load_larger, family, buckets)
        loader.shutdown(wait=False)

    @property
    def is_loading(self) -> bool:
        """Whether `step` would have to wait for the first stage."""
        return not self._loading.done()

    @property
    def has_begun_copying(self) -> bool:
        """Whether the growth must be finished, because the table already writes to both maps."""
        return self._larger is not None

    def step(self) -> bool:
        """Does the next piece of work, and returns whether the table has its new size.

        Raises:
            HostError: The kernel refused the memory or a program. If `has_begun_copying` is set,
                call `step` again later. Otherwise call `close`.
        """
        if self._larger is None:
            self._larger = self._begin_copying()
        pause_at = time.monotonic() + STEP_S
        while not self._table.continue_growth(SLOTS_PER_CALL):
            if time.monotonic() >= pause_at:
                return False
        if not self._is_in_maps:
            self._maps.use(self._larger)
            self._is_in_maps = True
        self._replace_programs()
        self._maps.finish_growth(self._larger)
        return True

    def _begin_copying(self) -> LargerTable:
        try:
            larger = self._loading.result()
            self._table.begin_growth(self._buckets, larger.memory.pages)
        except OSError as error:
            raise HostError(
                f"cannot grow the map `sessions{self._family}`: {error.strerror}"
            ) from None
        return larger

    def close(self) -> None:
        """Frees the programs that have not been put to use. It waits for the first stage."""
        with contextlib.suppress(HostError, OSError):
            larger = self._loading.result()
            if not self._is_in_maps:
                larger.close()
