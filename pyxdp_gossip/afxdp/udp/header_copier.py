# SPDX-License-Identifier: BSD-2-Clause
"""Attaches udp_header.bpf.c, the tc program that copies the headers of replies.

Every packet of the interface runs it, and a tcx chain holds only 63 programs. So all workers share
the first one's program. Joining it needs CAP_SYS_ADMIN, as joining their XDP program does.
"""

from __future__ import annotations

import fcntl
import mmap
import time
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Final

from pyxdp_gossip.afxdp.receive_path import ReceivePath
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.bpf import libbpf, links, tcx
from pyxdp_gossip.linux.bpf.libbpf import BpfMap, BpfObject, Pinned
from pyxdp_gossip.linux.bpf.libxdp import lib
from pyxdp_gossip.linux.netlink.tc_filter import Filter, egress_programs, has_ingress_qdisc

PROGRAM: Final = "xg_copy_header"
FIRST_HANDLE: Final = 0x5855_0000
SLOTS: Final = 1024  # The size of `is_used`, with which struct xg_copier begins.
# Any process can hold the lock, so a worker goes on without it after two seconds.
LOCK_TRIES, LOCK_RETRY_S = 400, 0.005


def attach_copier(loaded: BpfObject, ifindex: int, queue: int, path: ReceivePath) -> mmap.mmap:
    """Attaches or joins the program for as long as `path` lasts, and returns its struct xg_copier.

    Raises:
        HostError: the kernel refused.
    """
    with _namespace_lock():
        if (chain := tcx.programs(ifindex, "egress")) is None:
            return _share_filter(loaded, ifindex, queue % SLOTS, path)
        return _share_link(loaded, ifindex, chain, path)


def _share_link(loaded: BpfObject, ifindex: int, chain: list[int], path: ReceivePath) -> mmap.mmap:
    """Holds the program's link, which the kernel detaches when its last holder has ended.

    It is appended to the chain, so that it copies no header that another program drops or changes.
    """
    if found := _find_copier(loaded, chain):
        program_id, memory = found
        for _, link in links.links_of(lambda attached: attached == program_id):
            path.on_exit(link.close, link.close)
            return memory
    link = tcx.attach(None, loaded.program_fd(PROGRAM), ifindex, "egress", tcx.AT_TAIL)
    path.on_exit(link.close, link.close)
    return loaded.maps["copier"].memory()


def _share_filter(loaded: BpfObject, ifindex: int, slot: int, path: ReceivePath) -> mmap.mmap:
    """Uses a filter before Linux 6.6, which the last worker detaches.

    A killed worker counts until another has taken its slot. Meanwhile the filter stays, idle.
    """
    if has_ingress_qdisc(ifindex):
        raise HostError("its `ingress` qdisc has no egress hook; replace it with `clsact`")
    filters, namespace = egress_programs(ifindex, PROGRAM), netlink.netns_cookie()
    if found := _find_copier(loaded, filters):
        used, memory = filters[found[0]], found[1]
    else:
        used = Filter(PROGRAM, "egress", FIRST_HANDLE + slot)
        memory = loaded.maps["copier"].memory()
        used.attach(ifindex, loaded.program_fd(PROGRAM))
    memory[slot] = 1

    def leave() -> None:
        memory[slot] = 0
        with suppress(HostError), _namespace_lock():  # The process may have dropped its privileges.
            if netlink.netns_cookie() == namespace and not any(memory[:SLOTS]):
                used.detach(ifindex)

    path.on_exit(leave)
    return memory


def _find_copier(loaded: BpfObject, program_ids: Iterable[int]) -> tuple[int, mmap.mmap] | None:
    """Returns the id and the memory of the first program that has a map like the loaded one."""
    shape = libbpf.map_shape(loaded.maps["copier"].fd)
    with suppress(HostError):  # CAP_SYS_ADMIN is missing.
        for program_id in program_ids:
            for fd in map(lib.bpf_map_get_fd_by_id, libbpf.maps_of(program_id)):
                with closing(Pinned(None, fd)):
                    if fd >= 0 and libbpf.map_shape(fd) == shape:
                        return program_id, BpfMap("copier", fd, 1, shape.value_size).memory()
    return None


@contextmanager
def _namespace_lock() -> Iterator[None]:
    """Keeps workers that start together from attaching a program each."""
    with ExitStack() as undo:
        with suppress(OSError):
            namespace = undo.enter_context(Path("/proc/thread-self/ns/net").open("rb", 0))
            for _ in range(LOCK_TRIES):
                with suppress(BlockingIOError):
                    fcntl.flock(namespace, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    undo.callback(fcntl.flock, namespace, fcntl.LOCK_UN)  # A fork may have a copy.
                    break
                time.sleep(LOCK_RETRY_S)
        yield
