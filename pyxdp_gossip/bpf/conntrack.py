# SPDX-License-Identifier: BSD-2-Clause
"""Finds conntrack's kfuncs for the XDP program, which needs them for sessions behind NAT.

In a distribution's kernel they belong to the module nf_conntrack. To load a program that calls
them, a process needs a descriptor of the module's BTF, and only CAP_SYS_ADMIN can open one
(bpf_btf_get_fd_by_id() in kernel/bpf/syscall.c). libbpf opens it again for each load, and cannot be
given one. But the agent loads its program more than once, for example when it gets its first UDP
service, and should not keep that capability. libbpf 1.1 also fails without the capability even if
the kfuncs are declared weak, and Linux 6.1 rejects the test of a weak kfunc's address.

So the program has placeholders, which csrc/io/conntrack_linker.h replaces, and this module keeps
the descriptor.
"""

from __future__ import annotations

import errno
import os
import threading
from contextlib import ExitStack
from enum import Enum
from pathlib import Path
from typing import Any, Final

from pyxdp_gossip.bpf.libxdp import ffi, lib

MODULE: Final = b"nf_conntrack"
LOADED: Final = Path("/sys/module/nf_conntrack")  # It also exists if conntrack is built in.
KFUNCS: Final = (b"bpf_xdp_ct_lookup", b"bpf_ct_release")
BUILT_IN: Final = -1

_lock = threading.Lock()
_module_btf: int | None = None

if lib.xg_register_conntrack_linker() < 0:
    raise MemoryError


class Obstacle(Enum):
    """The reason why a program cannot look up conntrack entries, and the remedy."""

    NOT_LOADED = (
        "nf_conntrack was not loaded when the agent started",
        "restart the agent, and list nf_conntrack in a file in /etc/modules-load.d",
    )
    NO_PRIVILEGE = (
        "the agent needs CAP_SYS_ADMIN at its start to use the module nf_conntrack",
        "use the unit file or the chart of this version, or add the capability as SECURITY.md "
        "describes",
    )
    NO_BTF = (
        "this kernel has no BTF for the lookup in nf_conntrack",
        "install a kernel with CONFIG_DEBUG_INFO_BTF_MODULES",
    )

    def __init__(self, reason: str, remedy: str) -> None:
        self.reason = reason
        self.remedy = remedy


def link() -> Obstacle | None:
    """Makes this thread's next loads call the kfuncs, or returns why they will find no entries.

    After one successful call, the process no longer needs CAP_SYS_ADMIN for later ones.
    """
    lib.xg_use_conntrack(BUILT_IN, 0, 0)
    if not LOADED.exists():
        return Obstacle.NOT_LOADED
    with ExitStack() as stack:
        kernel = lib.btf__load_vmlinux_btf()
        stack.callback(lib.btf__free, kernel)
        if ids := _kfunc_ids(kernel):
            lib.xg_use_conntrack(BUILT_IN, *ids)
            return None
        module = lib.btf__load_module_btf(MODULE, kernel) if kernel else ffi.NULL
        stack.callback(lib.btf__free, module)
        ids = _kfunc_ids(module)
    if not ids:
        return Obstacle.NO_BTF
    fd = _open_module_btf()
    if fd < 0:
        return Obstacle.NO_PRIVILEGE if fd == -errno.EPERM else Obstacle.NO_BTF
    lib.xg_use_conntrack(fd, *ids)
    return None


def _kfunc_ids(btf: Any) -> list[int]:
    """Returns the type ids of KFUNCS, or [] if one is missing or `btf` is NULL."""
    ids = [lib.btf__find_by_name_kind(btf, one, lib.BTF_KIND_FUNC) for one in KFUNCS if btf]
    return ids if all(one > 0 for one in ids) else []


def _open_module_btf() -> int:
    """Returns the process's descriptor of the module's BTF, or a negative errno.

    The descriptor is renewed whenever that is permitted, because the module may have been reloaded.
    It keeps its number, which another thread may be about to use.
    """
    global _module_btf
    with _lock:
        fd: int = lib.xg_open_module_btf(MODULE)
        if _module_btf is None:
            _module_btf = fd if fd >= 0 else None
            return fd
        if fd >= 0:
            os.dup2(fd, _module_btf, inheritable=False)
            os.close(fd)
        return _module_btf
