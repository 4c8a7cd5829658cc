# SPDX-License-Identifier: BSD-2-Clause
"""Hands a client's packet to the local stack, so that the stack decides about a reset."""

from __future__ import annotations

import sys
from collections.abc import Iterable

from pyxdp_gossip.bpf import libbpf
from pyxdp_gossip.dataplane.uplink import Uplink
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.forward.query_frames import ETHERTYPES


def replay(program_fd: int, packet: bytes, uplinks: Iterable[Uplink]) -> None:
    """Delivers an IP packet to the local stack as if the first working uplink had received it.

    Args:
        program_fd: The descriptor of xg_replay, which reads the interface's index from the frame's
            source MAC address.

    Raises:
        HostError: No uplink is up.
    """
    for link in (uplink.latest for uplink in uplinks):
        if link.up:
            source = b"\2\0" + link.index.to_bytes(4, sys.byteorder)
            libbpf.run_program(program_fd, link.mac + source + ETHERTYPES[packet[0] >> 4] + packet)
            return
    raise HostError("no interface is up")
