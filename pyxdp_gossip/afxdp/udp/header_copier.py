# SPDX-License-Identifier: BSD-2-Clause
"""Attaches udp_header.bpf.c, the tc program that copies the headers of a process's replies."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from pyxdp_gossip import netlink
from pyxdp_gossip.afxdp.receive_path import ReceivePath
from pyxdp_gossip.bpf import tcx
from pyxdp_gossip.bpf.libbpf import BpfObject
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.netlink.tc_filter import Filter, has_ingress_qdisc

PROGRAM: Final = "xg_copy_header"
FIRST_HANDLE: Final = 0x5855_0000


def attach_copier(loaded: BpfObject, ifindex: int, queue: int, path: ReceivePath) -> None:
    """Attaches the program for as long as `path` lasts.

    It is last in the tcx chain, so that it copies no header that another program drops or changes.
    Before Linux 6.6 it is a filter, which outlives a killed process, but then does nothing. The
    next process with the same first `queue` replaces that filter.

    Raises:
        HostError: the kernel refused.
    """
    if tcx.programs(ifindex, "egress") is not None:
        link = tcx.attach(None, loaded.program_fd(PROGRAM), ifindex, "egress", tcx.AT_TAIL)
        path.on_exit(link.remove, link.close)
        return
    if has_ingress_qdisc(ifindex):
        raise HostError("its `ingress` qdisc has no egress hook; replace it with `clsact`")
    own, namespace = Filter(PROGRAM, "egress", FIRST_HANDLE + queue), netlink.netns_cookie()
    own.attach(ifindex, loaded.program_fd(PROGRAM))

    def detach() -> None:
        with suppress(HostError):  # The process may have dropped its privileges.
            if netlink.netns_cookie() == namespace:
                own.detach(ifindex)

    path.on_exit(detach)
