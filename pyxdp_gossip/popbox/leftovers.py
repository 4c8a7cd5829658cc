# SPDX-License-Identifier: BSD-2-Clause
"""Detects which boxes are alive, and removes the boxes that were closed or whose process crashed.

A box is alive while the process that created it holds a lock on `/run/pyxdp-gossip/box-PID/lock`.
The kernel releases the lock whenever the process exits, even after a crash. A new process that
reuses the process id does not hold the lock, so it cannot make a dead box look alive.
"""

import fcntl
import os
import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from pyxdp_gossip.linux.bpf.mounts import cgroup2_mount
from pyxdp_gossip.popbox import cgroups, names
from pyxdp_gossip.popbox.commands import run
from pyxdp_gossip.popbox.failures import BoxError
from pyxdp_gossip.popbox.namespaces import NETNS_ROOT

RUN_ROOT = Path("/run/pyxdp-gossip")
PIN_ROOT = Path("/sys/fs/bpf/pyxdp-gossip")


def run_folder(pid: int) -> Path:
    """Returns the folder for a box's configuration, logs and content.

    The folder is in memory, and only root can write to it.
    """
    return RUN_ROOT / f"box-{pid}"


def pin_folder(pid: int) -> Path:
    return PIN_ROOT / f"box-{pid}"


def box_cgroup(pid: int) -> Path:
    return cgroup2_mount() / f"xg{pid}"


@contextmanager
def _global_lock() -> Iterator[None]:
    """Holds a machine-wide lock, so that only one process at a time claims or clears boxes."""
    RUN_ROOT.mkdir(mode=0o755, parents=True, exist_ok=True)
    with (RUN_ROOT / "boxes.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def _is_alive(pid: int) -> bool:
    path = run_folder(pid) / "lock"
    if not path.exists():
        return pid != os.getpid() and Path(f"/proc/{pid}").exists()
    with path.open() as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False


def clear_dead() -> None:
    """Removes the boxes that crashed processes left behind."""
    with _global_lock():
        _clear_dead()


def _clear_dead() -> None:
    for dead in find_dead():
        clear(dead)


def claim(pid: int) -> int:
    """Removes stale boxes, and then creates and locks the run folder of a new box.

    Returns:
        The descriptor that holds the lock. Closing it releases the box.

    Raises:
        BoxError: This process already has a box.
    """
    with _global_lock():
        if run_folder(pid).exists() and _is_alive(pid):
            raise BoxError("this process already has a box; close it before you create another")
        _clear_dead()
        clear(pid)  # An earlier container may have left a cgroup or pins under the same process id.
        run_folder(pid).mkdir(mode=0o755, parents=True)
        descriptor = os.open(run_folder(pid) / "lock", os.O_CREAT | os.O_RDWR | os.O_CLOEXEC)
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        return descriptor


def _entries(folder: Path, pattern: re.Pattern[str]) -> set[int]:
    if not folder.is_dir():
        return set()
    matches = (pattern.match(path.name) for path in folder.iterdir())
    return {int(match[1]) for match in matches if match}


def find_all() -> set[int]:
    """Returns the process ids of all boxes that have a namespace or a run folder.

    Cgroups and pins are not searched. They may belong to a live box in another container, whose
    lock and process are not visible here.
    """
    return _entries(NETNS_ROOT, names.NETNS_PATTERN) | _entries(RUN_ROOT, names.BOX_PATTERN)


def find_dead() -> list[int]:
    """Returns the process ids of the boxes that are no longer alive."""
    return sorted(pid for pid in find_all() if not _is_alive(pid))


def clear(pid: int) -> None:
    """Removes everything that belongs to a box. It is safe to call again.

    The processes are killed first, because their descriptors must be closed before the BPF programs
    are removed. Then the namespaces, pins, cgroups and files are removed.
    """
    cgroup = box_cgroup(pid)
    cgroups.kill(cgroup)
    spaces = sorted(
        path.name
        for path in (NETNS_ROOT.iterdir() if NETNS_ROOT.is_dir() else ())
        if (match := names.NETNS_PATTERN.match(path.name)) and int(match[1]) == pid
    )
    if spaces:
        lines = "".join(f"netns delete {name}\n" for name in spaces)
        run("deleting the namespaces", ["ip", "-batch", "-"], lines)
    shutil.rmtree(pin_folder(pid), ignore_errors=True)
    cgroups.remove(cgroup)
    shutil.rmtree(run_folder(pid), ignore_errors=True)
