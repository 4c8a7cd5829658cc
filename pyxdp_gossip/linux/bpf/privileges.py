# SPDX-License-Identifier: BSD-2-Clause
"""Reads the capabilities of the calling thread."""

from __future__ import annotations

from pathlib import Path
from typing import Final

CAP_IPC_LOCK: Final = 14
CAP_SYS_ADMIN: Final = 21
CAP_PERFMON: Final = 38


def effective_capabilities(status: str) -> frozenset[int]:
    """Returns the capability numbers that are set in the CapEff line of /proc/PID/status.

    Source: proc_pid_status(5); linux/capability.h.
    """
    for line in status.splitlines():
        if line.startswith("CapEff:"):
            bits = int(line.split()[1], 16)
            return frozenset(number for number in range(64) if bits >> number & 1)
    return frozenset()


def thread_capabilities() -> frozenset[int]:
    """Returns the calling thread's effective set. The thread's name need not be valid UTF-8."""
    # Unlike `read_text`, `decode` imports no codec. A process that has changed its user may be
    # unable to read the standard library.
    return effective_capabilities(Path("/proc/thread-self/status").read_bytes().decode("latin-1"))


def lacks_perfmon() -> bool:
    """Returns whether the verifier applies its rules for unprivileged programs.

    Source: bpf_allow_ptr_leaks() and bpf_bypass_spec_v1() in include/linux/bpf.h.
    """
    try:
        return thread_capabilities().isdisjoint((CAP_PERFMON, CAP_SYS_ADMIN))
    except OSError:  # The load may have failed because no descriptor is left.
        return False
