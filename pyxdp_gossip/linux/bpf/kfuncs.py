# SPDX-License-Identifier: BSD-2-Clause
"""Finds the kfuncs that the XDP program calls, without needing CAP_SYS_ADMIN at each load.

Only that capability can open a module's BTF (bpf_btf_get_fd_by_id() in kernel/bpf/syscall.c), and
the agent should not keep it. This rules out libbpf's weak symbols, for two reasons:

* libbpf searches the modules for every kfunc or type that the kernel's own BTF lacks. Without the
  capability, libbpf 1.1 then fails, even for a weak symbol or the test whether a type exists.
* In a distribution's kernel, the kfuncs for sessions behind NAT belong to the module nf_conntrack.
  libbpf opens its BTF again for each load, and cannot be given a descriptor. But the agent loads
  its program more than once, for example when it gets its first UDP service.

So the program has placeholders, which csrc/io/kfunc_linker.h replaces, and this module keeps the
descriptor. No program may name a type that the oldest supported kernel lacks.

As a result, only this package's loader can load `redirect.bpf.o`. If the module is loaded after the
agent has dropped the capability, the agent must restart to use it.
"""

from __future__ import annotations

import errno
import os
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from enum import Enum
from functools import cache
from pathlib import Path
from typing import Any, Final

from pyxdp_gossip.linux.bpf.libxdp import lib

MODULE: Final = b"nf_conntrack"
# This folder also exists if conntrack is built into the kernel.
CONNTRACK_LOADED: Final = Path("/sys/module/nf_conntrack")
CONNTRACK: Final = ("bpf_xdp_ct_lookup", "bpf_ct_release")
PULL_DATA: Final = ("bpf_xdp_pull_data",)

_lock = threading.Lock()
_module_btf: int | None = None

if lib.xg_register_kfunc_linker() < 0:
    raise MemoryError


class Obstacle(Enum):
    """The reason why a program cannot look up conntrack entries, and the remedy."""

    NOT_LOADED = (
        "nf_conntrack was not loaded when the agent started",
        "restart the agent, and list nf_conntrack in a file in /etc/modules-load.d",
    )
    NO_PRIVILEGE = (
        "the agent needs CAP_SYS_ADMIN at startup to use the module nf_conntrack",
        "use this version's systemd unit or Helm chart, or add the capability as SECURITY.md "
        "describes",
    )
    NO_BTF = (
        "this kernel has no BTF for nf_conntrack's lookup function",
        "install a kernel with CONFIG_DEBUG_INFO_BTF_MODULES",
    )

    def __init__(self, reason: str, remedy: str) -> None:
        self.reason = reason
        self.remedy = remedy


def link() -> Obstacle | None:
    """Makes this thread's next loads call the kfuncs that are available.

    After a call that found the conntrack lookup, the process no longer needs CAP_SYS_ADMIN.

    Returns:
        The reason why conntrack lookups will find nothing, or None.
    """
    with _freed(lib.btf__load_vmlinux_btf()) as kernel:
        _use(PULL_DATA, kernel)
        if _use(CONNTRACK, kernel):
            return None
        if not CONNTRACK_LOADED.exists():
            return Obstacle.NOT_LOADED
        with _freed(kernel and lib.btf__load_module_btf(MODULE, kernel)) as module:
            fd = _open_module_btf() if module else -errno.ENOENT
            if fd == -errno.EPERM:
                return Obstacle.NO_PRIVILEGE
            return None if fd >= 0 and _use(CONNTRACK, module, fd) else Obstacle.NO_BTF


@cache
def can_pull_data() -> bool:
    """Returns whether `link` finds the kfunc that moves a frame's headers into its first buffer."""
    with _freed(lib.btf__load_vmlinux_btf()) as kernel:
        return all(_type_id(kernel, name, lib.BTF_KIND_FUNC) for name in PULL_DATA)


def kernel_has_struct(name: str) -> bool:
    """Returns whether the kernel's own BTF has a struct."""
    with _freed(lib.btf__load_vmlinux_btf()) as kernel:
        return _type_id(kernel, name, lib.BTF_KIND_STRUCT) > 0


@contextmanager
def _freed(btf: Any) -> Iterator[Any]:
    try:
        yield btf
    finally:
        lib.btf__free(btf)


def _type_id(btf: Any, name: str, kind: int) -> int:
    """Returns the id of a type, or 0 if it is missing or `btf` is NULL."""
    return max(0, lib.btf__find_by_name_kind(btf, name.encode(), kind)) if btf else 0


def _use(names: Sequence[str], btf: Any, module_btf: int = -1) -> bool:
    """Links all of these kfuncs, or none if one is missing. Returns whether they are linked."""
    ids = [_type_id(btf, name, lib.BTF_KIND_FUNC) for name in names]
    for name, type_id in zip(names, ids, strict=True):
        lib.xg_use_kfunc(getattr(lib, f"XG_KFUNC_{name}"), type_id if all(ids) else 0, module_btf)
    return all(ids)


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
