# SPDX-License-Identifier: BSD-2-Clause
"""Uses CAP_SYS_ADMIN once, to open the BTF of nf_conntrack, and then drops it."""

from __future__ import annotations

import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from pyxdp_gossip.agent.missing_lookups import NO_CONNTRACK
from pyxdp_gossip.bpf import dispatcher, kfuncs
from pyxdp_gossip.cli.hardening import CAP_SYS_ADMIN, drop_capabilities
from pyxdp_gossip.config.text_file import read_toml
from pyxdp_gossip.errors import ConfigError, HostError
from pyxdp_gossip.node import Node

INTERVAL_S: Final = 2.0  # The time between two queries of the agent's problems.


class LateConntrack:
    """Ends an agent that needs nf_conntrack, but dropped CAP_SYS_ADMIN before the module loaded.

    That happens if a container runtime starts after the agent. The service manager restarts the
    agent with the capability, and the programs stay attached meanwhile.
    """

    def __init__(self) -> None:
        self._due_at = 0.0

    def check(self, node: Node) -> None:
        """Raises HostError if the agent must restart."""
        if time.monotonic() < self._due_at or not kfuncs.CONNTRACK_LOADED.exists():
            return
        self._due_at = time.monotonic() + INTERVAL_S
        with suppress(OSError, RuntimeError):  # The agent is busy, or has ended.
            if any(one["code"] == NO_CONNTRACK for one in node.status()["problems"]):
                raise HostError(
                    "exiting to be restarted: a service behind NAT needs nf_conntrack, which was "
                    "loaded after the agent started"
                )


def give_up(config: Path | None) -> LateConntrack | None:
    """Drops CAP_SYS_ADMIN, unless libxdp's dispatcher needs it. Call it before any thread starts.

    Returns:
        The check that the daemon must run if nf_conntrack is not loaded yet, otherwise None.
    """
    is_early = kfuncs.link() is kfuncs.Obstacle.NOT_LOADED
    had_it = _may_use_dispatcher(config) or drop_capabilities([CAP_SYS_ADMIN])
    return LateConntrack() if is_early and had_it else None


def _may_use_dispatcher(config: Path | None) -> bool:
    if any(dispatcher.PINS.glob("dispatch-*")):
        return True
    try:
        return config is not None and "run_priority" in read_toml(config).get("dataplane", {})
    except (ConfigError, TypeError):  # The error is reported when the configuration is loaded.
        return False
