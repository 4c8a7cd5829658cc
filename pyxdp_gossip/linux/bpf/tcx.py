# SPDX-License-Identifier: BSD-2-Clause
"""Attaches a program to an interface's tcx chain (Linux 6.6).

tcx programs run before all tc filters, and the first verdict other than "next" ends the chain. The
constants are copied from linux/bpf.h, because the headers of older systems lack them.
"""

from __future__ import annotations

import errno
from pathlib import Path
from typing import Final

from pyxdp_gossip.linux.bpf.failures import checked
from pyxdp_gossip.linux.bpf.libxdp import ffi, lib
from pyxdp_gossip.linux.bpf.links import PinnedLink

LINK_TYPE: Final = 11  # BPF_LINK_TYPE_TCX
ATTACH_TYPES: Final = {"ingress": 46, "egress": 47}  # BPF_TCX_INGRESS and BPF_TCX_EGRESS
AT_HEAD: Final = 1 << 3  # BPF_F_BEFORE without a reference program selects the chain's head.
AT_TAIL: Final = 0
PROGRAMS_MAX: Final = 64  # BPF_MPROG_MAX


def programs(index: int, direction: str) -> list[int] | None:
    """Returns the ids of an interface's tcx programs, in the order in which they run.

    Returns None if the kernel has no tcx.
    """
    ids, count = ffi.new("uint32_t[]", PROGRAMS_MAX), ffi.new("uint32_t *", PROGRAMS_MAX)
    rc = lib.bpf_prog_query(index, ATTACH_TYPES[direction], 0, ffi.NULL, ids, count)
    if rc == -errno.EINVAL:
        return None
    checked(f"cannot list the tcx programs of interface {index}", rc)
    return list(ids[0 : count[0]])


def attach(pin: Path | None, program_fd: int, index: int, direction: str, place: int) -> PinnedLink:
    """Attaches a program AT_HEAD or AT_TAIL. A pinned link outlives this process."""
    what = f"cannot attach a tcx program to interface {index}"
    return PinnedLink.create(pin, program_fd, index, ATTACH_TYPES[direction], place, what)
