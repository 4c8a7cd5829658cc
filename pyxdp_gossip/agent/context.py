# SPDX-License-Identifier: BSD-2-Clause
"""The state that the agent's parts share."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from pyxdp_gossip.agent.dataplane.dataplane import Dataplane
from pyxdp_gossip.agent.log.adapter import ErrorThrottle, Logger
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.session import Service


@dataclass(slots=True)
class AgentContext:
    """The arguments that every part of the agent needs.

    Attributes:
        config: the configuration in effect. `reload.apply` replaces it, so a part reads a live
            setting from here each time, and keeps no copy.
        services: maps each slot to its service as the programs have it, which may be only observed
            for now. A reload changes this dictionary in place, so a part may keep a reference.
        slots: the inverse of `services`, also changed in place.
        log: a logger as returned by `log_of()`.
        errors: logs non-fatal errors, and suppresses repeats of the same error.
        publish: passes an event to the program that runs the agent.
    """

    config: Config
    dataplane: Dataplane
    services: dict[int, Service]
    slots: dict[Service, int]
    log: Logger
    errors: ErrorThrottle
    publish: Callable[[object], None]


def slots_of(services: Mapping[int, Service]) -> dict[Service, int]:
    """Inverts a mapping from slots to services."""
    return {service: slot for slot, service in services.items()}
