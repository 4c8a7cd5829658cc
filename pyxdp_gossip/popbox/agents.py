# SPDX-License-Identifier: BSD-2-Clause
"""Configures, starts and stops the pyxdp-gossip agents of a box, and reads their counters."""

import base64
import json
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from signal import Signals
from typing import Any

from pyxdp_gossip.config.gossip import DEFAULT_GROUPS
from pyxdp_gossip.config.schema import to_toml as to_toml
from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.failures import BoxError
from pyxdp_gossip.popbox.processes import Process, python_command

GOSSIP_PORT = 7946
GROUP = f"239.192.7.1:{GOSSIP_PORT}"
LEAVE = Signals.SIGINT
"""The signal with which an agent leaves the POP and detaches its programs, as by `leave`."""

Settings = Mapping[str, Mapping[str, Any] | Sequence[Mapping[str, Any]]]
"""Configuration overrides. Maps a table's name to its keys, or to a whole array of tables.
The value None removes a key."""


def write_key_file(path: Path) -> None:
    """Writes a key file with one random key. Only the file's owner can read it."""
    descriptor = os.open(path, os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o600)
    with os.fdopen(descriptor, "w") as file:
        file.write(f"1 {base64.b64encode(os.urandom(32)).decode('ascii')}\n")


def default_settings(
    host: int, folder: Path, pins: Path, cgroup: Path, members: Sequence[str] = ()
) -> dict[str, Any]:
    """Returns the default configuration of one host, with an IPv4 and an IPv6 service.

    Args:
        members: The other hosts' addresses, for a POP without multicast. If it is empty, the
            agent uses the multicast group.
    """
    unicast = {"members": list(members), "port": GOSSIP_PORT}
    return {
        "host": {"id": host, "interface": "eth0"},
        "gossip": {
            **(unicast if members else {"group": GROUP}),
            "key_file": str(folder.parent / "gossip.key"),
            "preset": "loopback",
        },
        "dataplane": {"plane": "xsk", "pins": str(pins), "cgroup": str(cgroup)},
        "table": {"sessions_v4": 65536, "sessions_v6": 65536},
        "control": {"socket": str(folder / "control.sock")},
        "service": [
            {"vip": vip, "port": names.VIP_PORT, "protocol": "tcp"}
            for vip in (names.VIP4, names.VIP6)
        ],
    }


def init_settings(*, hand_off: bool = True, group: bool = True) -> dict[str, dict[str, Any]]:
    """Returns the overrides that turn `default_settings` into the file that `init` writes.

    It is the file of host 1. Only what a box must add is left: the host id, and the paths of the
    pins, the cgroup, the control socket and the key.

    Args:
        hand_off: Whether to keep that key of `init`.
        group: False leaves `group` out, in a box without multicast, which lists all `members`.
    """
    seeds = {"group": str(DEFAULT_GROUPS[4]), "members": [names.host_address(1).ipv4]}
    return {
        "host": {"interface": None},
        "gossip": {"port": None, "preset": None} | (seeds if group else {}),
        "dataplane": {"plane": "xdp", "hand_off": hand_off or None},
        "table": {"sessions_v4": None, "sessions_v6": None},
    }


class Agent:
    """The agent of one host. It can restart with the same configuration after a stop or a kill."""

    def __init__(
        self,
        host: int,
        folder: Path,
        namespace: str,
        cgroup: Path,
        pins: Path,
        members: Sequence[str] = (),
    ) -> None:
        self._host = host
        self._namespace = namespace
        self._cgroup = cgroup
        self._defaults = default_settings(host, folder, pins, cgroup, members)
        self.config = folder / "agent.toml"
        self.ready = folder / "agent.ready"
        self.log = folder / "agent.log"
        self.stats_file = folder / "agent.ready.stats.json"
        self.process: Process | None = None

    def configure(self, settings: Settings | None = None) -> None:
        """Writes the configuration file, which other programs on the host may also read."""
        tables = dict(self._defaults)
        for name, keys in (settings or {}).items():
            if isinstance(keys, Mapping):
                merged = {**tables.get(name, {}), **keys}
                tables[name] = {key: value for key, value in merged.items() if value is not None}
            else:
                tables[name] = list(keys)
        self.config.write_text(to_toml(tables))

    def spawn(self, settings: Settings | None = None) -> None:
        """Writes the configuration and starts the process, without waiting."""
        if self.process is not None:
            raise BoxError(f"the agent of host {self._host} is already running")
        self.configure(settings)
        self.ready.unlink(missing_ok=True)
        self.stats_file.unlink(missing_ok=True)
        arguments = ["run", "--config", str(self.config), "--ready-file", str(self.ready)]
        self.process = Process(
            f"agent of host {self._host}",
            python_command("pyxdp_gossip", *arguments),
            self._namespace,
            self._cgroup,
            self.log,
            piped=False,
        )

    def wait_ready(self) -> None:
        self._running().wait_until(self.ready.exists, "the ready file")

    def _running(self) -> Process:
        if self.process is None:
            raise BoxError(f"the agent of host {self._host} is not running")
        return self.process

    def signal(self, number: Signals) -> None:
        self._running().send(number)

    def freeze(self) -> None:
        self._running().freeze()

    def stop(self, number: Signals = LEAVE) -> int:
        """Makes the agent leave the POP, or sends another signal, and returns the exit status."""
        status = self._running().stop(number)
        self.process = None
        return status

    def kill(self) -> None:
        self._running().stop(Signals.SIGKILL)
        self.process = None

    def forget(self) -> None:
        """Reaps the agent's process after it was killed together with its cgroup."""
        if self.process is not None:
            self.process.reap()
            self.process = None

    def stats(self) -> dict[str, Any]:
        """Returns the running agent's counters, or those that it wrote at its last clean stop."""
        if self.process is not None:
            self.stats_file.unlink(missing_ok=True)
            self.process.send(Signals.SIGUSR1)
            self.process.wait_until(self.stats_file.exists, "the counters file")
        try:
            counters = json.loads(self.stats_file.read_text())
        except OSError as error:
            raise BoxError(
                f"host {self._host} did not write its counters: {error.strerror}"
            ) from error
        if not isinstance(counters, dict):
            raise BoxError(f"{self.stats_file} holds no counters")
        return counters
