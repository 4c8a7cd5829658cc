# SPDX-License-Identifier: BSD-2-Clause
"""Creates a benchmark's network namespaces, cgroup and folder, all named after the process id.

Everything is removed at the end, even after Ctrl-C. If a run is killed, the next run removes its
resources, which it recognises by the dead process's id in their names.
"""

from __future__ import annotations

import copy
import ctypes
import os
import re
import shutil
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final, Self, TypeVar

from pyxdp_gossip.bpf import mounts
from pyxdp_gossip.popbox import cgroups
from pyxdp_gossip.popbox.commands import in_namespace, run
from pyxdp_gossip.popbox.processes import Process

Result = TypeVar("Result")

CLONE_NEWNET: Final = 0x40000000
NAME: Final = re.compile(r"^xgbench(\d+)(?:-\w+)?$")
NETNS_ROOT: Final = Path("/run/netns")
RUN_ROOT: Final = Path("/run/pyxdp-gossip")
PIN_ROOT: Final = mounts.BPFFS / "pyxdp-gossip"
STOP_TIMEOUT_S: Final = 15.0

_libc = ctypes.CDLL(None, use_errno=True)


def enter(namespace: str) -> None:
    """Moves the calling thread into a network namespace, given by its name or absolute path.

    `os.setns` would need Python 3.12.
    """
    descriptor = os.open(NETNS_ROOT / namespace, os.O_RDONLY | os.O_CLOEXEC)
    try:
        _set_namespace(descriptor)
    finally:
        os.close(descriptor)


def _set_namespace(descriptor: int) -> None:
    if _libc.setns(descriptor, CLONE_NEWNET) != 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))


@contextmanager
def inside(namespace: str) -> Iterator[None]:
    """Moves the calling thread into a network namespace, and back when the context ends.

    Use this instead of `call_inside` for work that a signal must be able to interrupt, because
    such work has to run in the thread that receives the signal.
    """
    home = os.open("/proc/thread-self/ns/net", os.O_RDONLY | os.O_CLOEXEC)
    try:
        enter(namespace)
        yield
    finally:
        _set_namespace(home)
        os.close(home)


def call_inside(namespace: str, function: Callable[..., Result], *arguments: Any) -> Result:
    """Calls a function in a new thread that enters a network namespace, and returns its result."""
    results: list[Result] = []
    failures: list[BaseException] = []

    def work() -> None:
        try:
            enter(namespace)
            results.append(function(*arguments))
        except BaseException as failure:
            failures.append(failure)

    thread = threading.Thread(target=work)
    thread.start()
    thread.join()
    if failures:
        raise failures[0]
    return results[0]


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
            run("making a namespace", ["ip", "netns", "add", self.namespace(short)])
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
