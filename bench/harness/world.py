# SPDX-License-Identifier: BSD-2-Clause
"""Creates a benchmark's network namespaces, cgroup and folder, all named after the process id.

Everything is removed at the end, even after Ctrl-C. If a run is killed, the next run removes its
resources, which it recognises by the dead process's id in their names.
"""

from __future__ import annotations

import copy
import os
import re
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, Self

from pyxdp_gossip.linux.bpf import mounts
from pyxdp_gossip.popbox import cgroups
from pyxdp_gossip.popbox.commands import in_namespace, run
from pyxdp_gossip.popbox.namespaces import NETNS_ROOT, Result, call_inside, create_namespaces
from pyxdp_gossip.popbox.namespaces import inside as inside
from pyxdp_gossip.popbox.processes import Process

NAME: Final = re.compile(r"^xgbench(\d+)(?:-\w+)?$")
RUN_ROOT: Final = Path("/run/pyxdp-gossip")
PIN_ROOT: Final = mounts.BPFFS / "pyxdp-gossip"
STOP_TIMEOUT_S: Final = 15.0


def names_in(folder: Path) -> list[str]:
    """Returns the names of a folder's entries that belong to a benchmark."""
    entries = os.listdir(folder) if folder.is_dir() else []
    return [name for name in entries if NAME.match(name)]


def clear(pid: int) -> None:
    """Kills the processes in the cgroup of run `pid`, and then removes that run's resources."""
    cgroup = mounts.cgroup2_mount() / f"xgbench{pid}"
    cgroups.kill(cgroup)
    for name in names_in(NETNS_ROOT):
        if int(NAME.match(name)[1]) == pid:  # type: ignore[index]
            subprocess.run(["ip", "netns", "del", name], check=False, capture_output=True)
    cgroups.remove(cgroup)
    for root in (PIN_ROOT, RUN_ROOT):
        shutil.rmtree(root / f"xgbench{pid}", ignore_errors=True)


def clear_dead() -> None:
    """Removes the stale resources of killed runs.

    Cgroups and pins are not searched, because they may belong to a live run in another container.
    """
    found = {
        int(NAME.match(name)[1])  # type: ignore[index]
        for folder in (NETNS_ROOT, RUN_ROOT)
        for name in names_in(folder)
    }
    for pid in found:
        if not Path(f"/proc/{pid}").exists():
            clear(pid)


class World:
    """A context manager for the namespaces, cgroup and folders of one benchmark.

    Args:
        namespaces: The short names of the network namespaces to create.
    """

    def __init__(self, *namespaces: str) -> None:
        self.name = f"xgbench{os.getpid()}"
        self.folder = RUN_ROOT / self.name
        self.pins = PIN_ROOT / self.name
        self.cgroup = mounts.cgroup2_mount() / self.name
        self._short_names = namespaces
        self._suffix = ""
        self._processes: list[Process] = []

    def __enter__(self) -> Self:
        clear_dead()
        clear(os.getpid())
        try:
            self.folder.mkdir(parents=True)
            self.cgroup.mkdir()
            self._add_namespaces()
        except BaseException:
            clear(os.getpid())
            raise
        return self

    def __exit__(self, *exc: object) -> None:
        for process in self._processes:
            process.reap()
        clear(os.getpid())

    def _add_namespaces(self) -> None:
        for short in self._short_names:
            create_namespaces(self.namespace(short))
            self.exec(short, "sysctl -qw net.ipv6.conf.all.disable_ipv6=1")
            self.ip(short, "link set lo up")

    def twin(self, number: int) -> Self:
        """Returns a world with its own namespaces and pins, which is removed with this one."""
        twin = copy.copy(self)
        twin._suffix = f"_{number}"
        twin.pins = self.pins / str(number)
        twin._add_namespaces()
        return twin

    def namespace(self, short: str) -> str:
        """Returns the full name of a namespace."""
        return f"{self.name}-{short}{self._suffix}"

    def ip(self, short: str, command: str) -> None:
        """Runs one `ip` command in a namespace."""
        run(f"ip {command}", ["ip", "-n", self.namespace(short), *command.split()])

    def exec(self, short: str, command: str) -> str:
        """Runs a command in a namespace, and returns its output."""
        return run(command, [*in_namespace(self.namespace(short)), *command.split()])

    def call(self, short: str, function: Callable[..., Result], *arguments: Any) -> Result:
        """Calls a function in a new thread inside a namespace.

        Sockets and programs that the function creates stay in the namespace, but any thread may
        use them.
        """
        return call_inside(self.namespace(short), function, *arguments)

    def start(self, short: str, name: str, argv: list[str], cpu: int, cgroup: Path) -> Process:
        """Starts a process in a namespace and a cgroup, pinned to one CPU and logging to a file."""
        log = self.folder / f"{name}.log"
        bound = ["taskset", "-c", str(cpu), *argv]
        process = Process(name, bound, self.namespace(short), cgroup, log, piped=False)
        self._processes.append(process)
        return process
