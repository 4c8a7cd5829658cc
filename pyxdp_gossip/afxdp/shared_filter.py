# SPDX-License-Identifier: BSD-2-Clause
"""Joins the filter that another socket has attached, so that each process can serve its own queues.

Every process holds a descriptor of the program's link. The kernel detaches the program when the
last one is closed, however the processes end.
"""

from __future__ import annotations

import os
from contextlib import ExitStack

from pyxdp_gossip.afxdp.frame_filter import Filter
from pyxdp_gossip.bpf import libbpf
from pyxdp_gossip.bpf.libbpf import BpfMap, PinnedLink
from pyxdp_gossip.bpf.libxdp import lib

ARRAY, LPM_TRIE, XSKMAP = 2, 11, 17  # These are values of enum bpf_map_type.


def join(ifindex: int, wanted: Filter, undo: ExitStack) -> tuple[PinnedLink, BpfMap, BpfMap] | None:
    """Returns the attached program's link, XSKMAP and addresses, if it has exactly this filter.

    Args:
        undo: closes the descriptors.

    Raises:
        HostError: CAP_SYS_ADMIN is missing.
    """
    maps: dict[int, BpfMap] = {}
    with ExitStack() as opened:
        links = [link for kind, link in libbpf.related_links(ifindex)]
        for link in links:
            opened.callback(link.close)
        attached = next((link for link in links if link.is_on(ifindex)), None)
        for map_id in libbpf.maps_of(attached.program_id) if attached else ():
            if (fd := lib.bpf_map_get_fd_by_id(map_id)) >= 0:
                opened.callback(os.close, fd)
                shape = libbpf.map_shape(fd)
                maps[shape.kind] = BpfMap(
                    "xsks", fd, shape.max_entries, shape.value_size, shape.key_size
                )
        if not (attached and maps.keys() >= {ARRAY, LPM_TRIE, XSKMAP}):
            return None
        if maps[ARRAY].lookup(bytes(4)) != wanted.pack(ifindex):
            return None
        undo.push(opened.pop_all())
        return attached, maps[XSKMAP], maps[LPM_TRIE]
