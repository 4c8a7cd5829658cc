# SPDX-License-Identifier: BSD-2-Clause
"""Reuses one POP across the tests of a process, because agents are slow to start."""

from __future__ import annotations

import warnings
from collections.abc import Callable
from typing import Any

from pyxdp_gossip.errors import HostError
from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.agents import Settings
from tests.box.lab import LabBox
from tests.box.pop import AGENTS, RunningPop
from tests.box.reusable_box import ReusableBox

SETTINGS: Settings = {
    "table": {"sessions_v4": 4096, "sessions_v6": 4096},
    "dataplane": {"silence_s": 30},  # The grace period must cover a slow agent restart.
}
"""The agents' settings, unless a test gives its own."""

MakeBox = Callable[..., LabBox]
"""A function that builds a box from the arguments of `Box`."""
KeepPop = Callable[..., RunningPop]
"""See `PopCache.pop`."""


class PopCache:
    """Holds the most recent POP of this process. A process can have only one box at a time."""

    def __init__(self) -> None:
        self._pop: RunningPop | None = None
        self._wanted: object = None
        self._is_dirty = False

    def pop(
        self, mode: str = AGENTS, settings: Settings = SETTINGS, *, ipv6: bool = False, **box: Any
    ) -> RunningPop:
        """Returns the previous POP, restored, if it has the same arguments, or else a new POP.

        `box` holds the arguments of `Box`. The default number of hosts is 3.
        """
        arguments = {"hosts": 3, **box}
        wanted = (mode, settings, arguments)
        if self._is_dirty or wanted != self._wanted:
            self.drop()
        if self._pop is not None:
            try:
                self._pop.restore()
            except (HostError, AssertionError) as error:
                warnings.warn(f"the kept POP is made anew: {error}", stacklevel=2)
                self.drop()
        if self._pop is None:
            self._pop = self._make(mode, settings, arguments)
            self._wanted = wanted
        self._pop.box.vip = names.VIP6 if ipv6 else names.VIP4
        return self._pop

    @staticmethod
    def _make(mode: str, settings: Settings, arguments: dict[str, Any]) -> RunningPop:
        box = ReusableBox(**arguments).__enter__()
        try:
            return RunningPop(box, mode, settings)
        except BaseException:
            box.close()
            raise

    def mark_dirty(self) -> None:
        """Prevents the reuse of the POP, because a failed test left it in an unknown state."""
        self._is_dirty = True

    def drop(self) -> None:
        """Removes the POP, if there is one."""
        self._is_dirty = False
        if self._pop is not None:
            pop, self._pop = self._pop, None
            pop.close()
            pop.box.close()


POP_CACHE = PopCache()
