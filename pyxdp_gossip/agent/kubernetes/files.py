# SPDX-License-Identifier: BSD-2-Clause
"""Writes the agent's configuration, members file and key file on the node."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Final

from pyxdp_gossip.addresses import Address, format_endpoint
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.config.member_list import MEMBERS_MAX, MemberList
from pyxdp_gossip.config.schema import to_toml
from pyxdp_gossip.config.text_file import read_text
from pyxdp_gossip.errors import ConfigError
from pyxdp_gossip.linux.descriptors.atomic_file import write_atomically
from pyxdp_gossip.linux.descriptors.folders import make_folder
from pyxdp_gossip.session import Service

FOLDER: Final = Path("/run/pyxdp-gossip/kubernetes")
"""This folder outlives the pod. It is on a tmpfs, so the key never reaches the node's disk."""
HEAD: Final = (
    "# `pyxdp-gossip run --kubernetes` writes this file. Change the chart's values instead.\n"
)
METRICS_PORT: Final = 9469
FROM_THE_API: Final = ("group", "members", "members_file", "key_file", "insecure", "expect")


class AgentFiles:
    """Holds the content of the three files, starting from the files that the previous pod left.

    Args:
        settings: the operator's configuration, as TOML tables. It overrides this class's defaults.
        address: the node's address.
        interface: the interface that has this address, or None to use the default route's.

    Attributes:
        address: the node's address.
        services, members, key: what `write` writes. The key is "" until it is known.
        backends: the addresses of earlier and present pods, as `write_backends` has stored them.

    Raises:
        ConfigError: a setting is invalid, or sets a value that must come from the Kubernetes API.
    """

    def __init__(
        self, folder: Path, settings: Mapping[str, Any], address: Address, interface: str | None
    ) -> None:
        self.config = folder / "pop.toml"
        self._members_file, self._key_file = folder / "members", folder / "gossip.key"
        self._backends_file, self._drain_file = folder / "backends", folder / "draining"
        host = {"address": str(address), "on_stop": "stay", "id_file": str(folder / "host-id")}
        if interface and "interfaces" not in _table(settings, "host"):
            host["interface"] = interface
        is_zero_copy = _table(settings, "dataplane").get("mode") == "zero-copy"
        defaults: dict[str, dict[str, Any]] = {
            "host": host,
            "gossip": {"members_file": self._members_file.name, "key_file": self._key_file.name},
            "dataplane": {"hand_off": True, "plane": "xsk" if is_zero_copy else "xdp"},
            "metrics": {"listen": format_endpoint(address, METRICS_PORT)},
        }
        _check_settings(settings)
        self._tables = {**settings} | {
            n: keys | _table(settings, n) for n, keys in defaults.items()
        }
        # With [announce], a Service's check would also withdraw its VIP, which is not intended.
        config = self.without_services()
        self._uses_checks = config.dataplane.hand_off and config.announce is None
        self.address = address
        self.services: Sequence[Service] = ()
        self.members: Sequence[Address] = ()
        self.key = ""
        self.backends: Sequence[Address] = ()
        # The files are missing at the first start after the node has booted.
        with suppress(OSError, ValueError):
            self.backends = list(map(ip_address, self._backends_file.read_text().split()))
        with suppress(ConfigError, OSError):
            self.services = Config.load(self.config, with_keys=False).services
            self.members = MemberList.load(self._members_file).addresses
            self.key = read_text(self._key_file)

    def write(self) -> bool:
        """Writes the files that have changed, and returns whether the agent must reload them."""
        self.config.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        # An agent that reaches one member learns all others by gossip, so the file need not list
        # all members of a very large cluster.
        _update(self._members_file, "".join(f"{member}\n" for member in self.members[:MEMBERS_MAX]))
        tables = self._tables | {
            "gossip": self._tables["gossip"] | ({} if self.members else {"expect": 1}),
            "service": [
                {"vip": str(service.vip), "port": service.port, "protocol": service.protocol}
                | ({"check": service.check} if service.check and self._uses_checks else {})
                for service in self.services
            ],
        }
        return _update(self._key_file, self.key) | _update(self.config, HEAD + to_toml(tables))

    def write_backends(self, addresses: Sequence[Address]) -> None:
        """Stores the pods' addresses, so that the next agent notices which have gone meanwhile."""
        _update(self._backends_file, "".join(f"{address}\n" for address in addresses))
        self.backends = addresses

    def link_drain_file(self, path: Path) -> None:
        """Makes the agent, which stores its drain at `path`, store it in this folder.

        The chart's readiness probe looks for it there.
        """
        with suppress(OSError):  # The link exists, or the agent will report that it cannot write.
            make_folder(path.parent)
            path.symlink_to(self._drain_file)

    def without_services(self) -> Config:
        """Returns the rest of the configuration, without keys.

        Raises:
            ConfigError: a setting is invalid.
        """
        gossip = {key: value for key, value in self._tables["gossip"].items() if key != "key_file"}
        tables = self._tables | {"gossip": gossip | {"insecure": True}}
        return Config.from_dict(tables, label="config", folder=self.config.parent)

    def discard(self) -> None:
        """Removes the key and the drain, so that a later installation starts afresh."""
        self._key_file.unlink(missing_ok=True)
        self._drain_file.unlink(missing_ok=True)


def _table(settings: Mapping[str, Any], name: str) -> dict[str, Any]:
    table = settings.get(name, {})
    if not isinstance(table, dict):
        raise ConfigError(f"{name} is {table!r}, expected a table [{name}]")
    return table


def _check_settings(settings: Mapping[str, Any]) -> None:
    taken = [f"[gossip] {key}" for key in FROM_THE_API if key in _table(settings, "gossip")]
    taken += ["[[service]]"] * ("service" in settings)
    if taken:
        raise ConfigError(
            f"{', '.join(taken)} cannot be set with --kubernetes, which manages services, members "
            "and keys itself; remove it from the chart's `config` value"
        )
    for name, table in settings.items():
        if not all(
            isinstance(entry, dict) for entry in (table if type(table) is list else [table])
        ):
            raise ConfigError(f"{name} is {table!r}, expected a table")


def _update(path: Path, text: str) -> bool:
    """Replaces a file atomically if its content differs, and returns whether it did."""
    with suppress(OSError):
        if path.read_bytes() == text.encode():
            return False
    write_atomically(path, text, 0o600)
    return True
