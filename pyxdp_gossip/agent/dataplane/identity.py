# SPDX-License-Identifier: BSD-2-Clause
"""Selects and stores this host's id, so that all hosts can share one configuration file.

A host without a configured id starts with the low 16 bits of its address, which are unique in most
POPs. If the gossip shows that this id is taken, the host picks a random one. The id is stored in a
file together with the host's address and MAC address. A host that was cloned from a machine image
can thus recognize the file as another host's, and ignore it.
"""

from __future__ import annotations

import contextlib
import json
import os
from collections.abc import Container, Iterable
from dataclasses import replace

from pyxdp_gossip.agent.dataplane.uplink_choice import (
    group_conflict,
    read_id_file,
    underlay_address,
    with_interface,
)
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.config.host import AUTO_ID, HOST_ID_MAX
from pyxdp_gossip.config.text_file import read_text
from pyxdp_gossip.errors import ConfigError
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.descriptors.atomic_file import write_atomically
from pyxdp_gossip.linux.descriptors.folders import make_folder


class IdentityChooser:
    """Chooses the identity for each start of an agent, which starts again if its id is taken.

    Attributes:
        is_picked: whether the configuration leaves the id to the agent.
    """

    def __init__(self, config: Config) -> None:
        self._config = config
        self._taken: set[int] = set()
        self.is_picked = config.host.id == AUTO_ID

    def choose(self, running: Config | None) -> Config:
        """Returns the configuration for the next start.

        Args:
            running: the configuration of the previous start, whose live settings continue.

        Raises:
            ConfigError: the multicast group does not fit this host's uplinks.
            HostError: as in `with_identity`.
        """
        config = replace(running, host=self._config.host) if running else self._config
        if conflict := group_conflict(config):
            raise ConfigError(str(conflict))
        return with_identity(config, self._taken)

    def exclude(self, ids: Iterable[int]) -> None:
        """Keeps `choose` from picking these ids, which other hosts have."""
        self._taken.update(ids)


def with_identity(config: Config, taken: Container[int] = ()) -> Config:
    """Returns the configuration with an interface and an id. It changes nothing on this host.

    Args:
        taken: the ids that other hosts are known to have.

    Raises:
        HostError: no interface fits, or the interface has no address.
    """
    config = with_interface(config)
    if config.host.id != AUTO_ID:
        return config
    host_id = _stored_id(config)
    if host_id is None:
        host_id = (int(underlay_address(config)) & 0xFFFF) % (HOST_ID_MAX + 1)
    while host_id in taken:
        host_id = int.from_bytes(os.urandom(4)) % (HOST_ID_MAX + 1)
    return replace(config, host=replace(config.host, id=host_id))


def store_id(config: Config) -> None:
    """Writes the id to `[host] id_file`, unless the file has it already.

    Raises:
        OSError: the file cannot be written.
    """
    path = config.host.id_file
    text = json.dumps({"id": config.host.id, **_machine(config)}) + "\n"
    with contextlib.suppress(ConfigError):
        if read_text(path) == text:
            return
    make_folder(path.parent)
    write_atomically(path, text)


def _machine(config: Config) -> dict[str, str]:
    mac = netlink.link(config.host.interface).mac
    return {"address": str(underlay_address(config)), "mac": mac.hex(":")}


def id_file_warning(config: Config) -> str:
    """Returns a warning if `[host] id_file` exists but is invalid, or else ""."""
    path = config.host.id_file
    if not os.path.exists(path) or read_id_file(path):
        return ""
    return f"{path}: ignored, because it is damaged or was edited; to choose an id, set [host] id"


def _stored_id(config: Config) -> int | None:
    """Returns the stored id, unless both the address and the MAC address have changed since."""
    stored = read_id_file(config.host.id_file)
    is_ours = stored and any(stored.get(name) == value for name, value in _machine(config).items())
    return stored["id"] if is_ours else None
