# SPDX-License-Identifier: BSD-2-Clause
"""Maps a session table's BPF array into the process, and limits the memory of growing tables."""

from __future__ import annotations

import contextlib
import mmap
import os
from collections.abc import Iterator
from functools import cache
from itertools import chain
from pathlib import Path
from typing import Final

from pyxdp_gossip._native import map_over
from pyxdp_gossip.errors import suppress_absence
from pyxdp_gossip.linux.bpf.failures import system_error
from pyxdp_gossip.linux.bpf.libbpf import BpfMap

BUCKET_BYTES: Final = {4: 128, 6: 192}
"""The memory for one bucket, by address family. It includes the writer's own 64 bytes."""
# Both tables together grow to at most these shares of the machine's memory and of the limit of the
# agent's cgroup. While a table grows, its old memory is needed too.
MACHINE_SHARE: Final = 1 / 8
CGROUP_SHARE: Final = 1 / 4
CGROUPS: Final = Path("/sys/fs/cgroup")


class TableMemory:
    """A mapping of a BPF array that can be given up while other threads still read it.

    Attributes:
        pages: The array's elements.

    Raises:
        HostError: The kernel refused the mapping.
    """

    def __init__(self, array: BpfMap) -> None:
        try:
            # A mapping of the descriptor itself would keep a copy of it, and with that the array.
            self.pages = mmap.mmap(-1, array.value_size * array.max_entries, mmap.MAP_PRIVATE)
            map_over(self.pages, array.fd)
        except OSError as error:
            raise system_error(f"cannot mmap {array.name}", error.errno or 0) from None

    def release(self) -> None:
        """Lets the kernel free the array. The pages read as zeros from now on."""
        map_over(self.pages, -1)


def memory_limit(cgroups: Path = CGROUPS, own: Path = Path("/proc/self/cgroup")) -> int:
    """Returns the bytes up to which both session tables together may grow.

    Args:
        cgroups: The mount point of the cgroup file systems.
        own: The file that lists this process's cgroups.

    Raises:
        HostError: The limits cannot be read at the moment.
    """
    machine = os.sysconf("SC_PHYS_PAGES") * mmap.PAGESIZE
    limits = [machine * MACHINE_SHARE]
    with suppress_absence(f"read {own}"):
        for path in _limit_files(cgroups, own.read_text()):
            with suppress_absence(f"read {path}"), contextlib.suppress(ValueError):  # "max"
                limits.append(int(path.read_text()) * CGROUP_SHARE)
    return int(min(limits))


def _limit_files(cgroups: Path, listing: str) -> Iterator[Path]:
    """Yields the files with the memory limits of a process's cgroup and of its ancestors."""
    for line in listing.splitlines():
        _, controllers, name = line.split(":", 2)
        group = Path(name.lstrip("/"))
        if not controllers:
            group = _find_cgroup(cgroups, group, os.getpid())
        for folder in (group, *group.parents):
            if not controllers:
                yield cgroups / folder / "memory.max"
            elif "memory" in controllers.split(","):
                yield cgroups / controllers / folder / "memory.limit_in_bytes"


@cache
def _find_cgroup(cgroups: Path, named: Path, pid: int) -> Path:
    """Returns a process's cgroup v2 relative to the mount point, given its name in /proc.

    In a container, that name is relative to the container's cgroup namespace. But the agent needs
    the host's hierarchy mounted, in which the name leads elsewhere (cgroup_namespaces(7)). The
    cgroup is then found by its `cgroup.procs`, which has the ids of the reader's PID namespace.
    """
    if not (cgroups / "cgroup.procs").exists():
        return named
    everywhere = (Path(folder) for folder, _, _ in os.walk(cgroups))
    for folder in chain([cgroups / named], everywhere):
        with suppress_absence(f"read {folder}"):  # The cgroup is missing or threaded.
            if str(pid) in (folder / "cgroup.procs").read_text().split():
                return folder.relative_to(cgroups)
    return named
