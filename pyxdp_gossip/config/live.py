# SPDX-License-Identifier: BSD-2-Clause
"""Merges the settings that need no restart into the configuration of a running agent."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace

from pyxdp_gossip.config.config import Config
from pyxdp_gossip.config.key_file import Key
from pyxdp_gossip.config.schema import live_values
from pyxdp_gossip.errors import ConfigError
from pyxdp_gossip.session import Service


def with_live_settings(running: Config, new: Config) -> Config:
    """Returns the running configuration with all live settings of a new one.

    Raises:
        ConfigError: only the new configuration has keys.
    """
    config = replace(
        running,
        gossip=replace(running.gossip, **live_values(new.gossip)),
        dataplane=replace(running.dataplane, **live_values(new.dataplane)),
        announce=new.announce,
    )
    if not new.gossip.insecure:
        config = with_keys(config, new.gossip.keys)
    return with_services(config, new.services, remove=True)


def with_keys(running: Config, keys: Sequence[Key]) -> Config:
    """Returns the running configuration with other gossip keys.

    Raises:
        ConfigError: `keys` is empty, or this POP does not encrypt its gossip.
    """
    if not keys:
        raise ConfigError("cannot change the keys: at least one key is required")
    if running.gossip.insecure:
        raise ConfigError("cannot change the keys, because [gossip] insecure = true is set")
    return replace(running, gossip=replace(running.gossip, keys=tuple(keys)))


def with_services(running: Config, services: Iterable[Service], *, remove: bool) -> Config:
    """Returns the running configuration with these services, and its others unless `remove`.

    An existing service keeps its `quic` and `sessions`, which need a restart.
    """
    others = {service: service for service in running.services}
    listed = []
    for service in dict.fromkeys(services):
        if present := others.pop(service, None):
            quic, sessions = present.quic, present.sessions
        else:
            quic, sessions = service.quic, service.sessions or service.usual_sessions
        forward = service.forward or (present or running.dataplane).forward
        if (quic, sessions, forward) == (service.quic, service.sessions, service.forward):
            listed.append(service)
        else:
            listed.append(replace(service, quic=quic, sessions=sessions, forward=forward))
    return replace(running, services=(*listed, *(() if remove else others)))
