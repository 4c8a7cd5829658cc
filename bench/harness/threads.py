# SPDX-License-Identifier: BSD-2-Clause
"""Finds the threads of a process or of a device's receive path, and reads their CPU time."""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from pyxdp_gossip.errors import HostError


def threads_of(pid: int) -> list[int]:
    """Returns the ids of a process's threads."""
    return [int(name) for name in os.listdir(f"/proc/{pid}/task")]


def napi_threads_of(device: str) -> list[int]:
    """Returns the ids of the NAPI threads of a device, which must have threaded NAPI turned on."""
    found, prefix = [], f"napi/{device}".encode()
    for name in filter(str.isdigit, os.listdir("/proc")):
        with suppress(FileNotFoundError, ProcessLookupError):  # The process has exited.
            if Path("/proc", name, "comm").read_bytes().rpartition(b"-")[0] == prefix:
                found.append(int(name))
    if not found:
        raise HostError(f"/proc has no NAPI thread of {device}: is this a PID namespace?")
    return found


def cpu_ns_of(threads: Iterable[int]) -> int:
    """Returns the CPU time that these threads have used together."""
    return sum(int(Path(f"/proc/{thread}/schedstat").read_text().split()[0]) for thread in threads)
