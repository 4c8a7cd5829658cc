# SPDX-License-Identifier: BSD-2-Clause
"""Reads the capabilities of the calling thread."""

from __future__ import annotations

from pathlib import Path
from typing import Final

CAP_IPC_LOCK: Final = 14
CAP_SYS_ADMIN: Final = 21
CAP_PERFMON: Final = 38


def has_capability(number: int) -> bool:
    """Returns whether a capability of linux/capability.h is in the thread's effective set."""
    status = Path("/proc/thread-self/status").read_bytes()
    return bool(int(status.partition(b"\nCapEff:")[2].split()[0], 16) >> number & 1)


def lacks_perfmon() -> bool:
    """Returns whether the verifier applies its rules for unprivileged programs.

    Source: bpf_allow_ptr_leaks() and bpf_bypass_spec_v1() in include/linux/bpf.h.
    """
    try:
        return not (has_capability(CAP_PERFMON) or has_capability(CAP_SYS_ADMIN))
    except OSError:  # The load may have failed because no descriptor is left.
        return False
