# SPDX-License-Identifier: BSD-2-Clause
"""Joins the filter that another socket has attached, so that each process can serve its own queues.

Every process holds a descriptor of the program's link. The kernel detaches the program when the
last one is closed, however the processes end.
"""

from __future__ import annotations

import os
from contextlib import ExitStack
from typing import Final

from pyxdp_gossip.afxdp.frame_filter import XskFilter
from pyxdp_gossip.linux.bpf import libbpf, links
from pyxdp_gossip.linux.bpf.failures import checked
from pyxdp_gossip.linux.bpf.libbpf import BpfMap
from pyxdp_gossip.linux.bpf.libxdp import lib
from pyxdp_gossip.linux.bpf.links import PinnedLink

XSKMAP: Final = 17
NAMES: Final = {2: "filter", 11: "addresses", 12: "tables", XSKMAP: "xsks"}  # By enum bpf_map_type.


def join(
    ifindex: int, wanted: XskFilter, undo: ExitStack
) -> tuple[PinnedLink, int, dict[str, BpfMap]] | None:
    """Returns the attached program's link, descriptor and maps, if it has exactly this filter.

    Args:
        undo: closes the descriptors.

    Raises:
        HostError: CAP_SYS_ADMIN is missing.
    """
    maps: dict[str, BpfMap] = {}
    with ExitStack() as opened:
        related = [link for kind, link in links.related_links(ifindex)]
        for link in related:
            opened.callback(link.close)
        attached = next((link for link in related if link.is_on(ifindex)), None)
        for map_id in libbpf.maps_of(attached.program_id) if attached else ():
            if (fd := lib.bpf_map_get_fd_by_id(map_id)) >= 0:
                opened.callback(os.close, fd)
                shape = libbpf.map_shape(fd)
                name = NAMES.get(shape.kind, "")
                maps[name] = BpfMap(name, fd, shape.max_entries, shape.value_size, shape.key_size)
        if not (attached and maps.keys() >= {"filter", "addresses", "xsks"}):
            return None
        if maps["filter"].lookup(bytes(4)) != wanted.pack(ifindex):
            return None
        fd = checked("cannot open the XDP program", lib.bpf_prog_get_fd_by_id(attached.program_id))
        opened.callback(os.close, fd)
        undo.push(opened.pop_all())
        return attached, fd, maps
