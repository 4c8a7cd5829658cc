# SPDX-License-Identifier: BSD-2-Clause
"""Attaches and detaches the tracepoint programs that count this host's resets."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import closing
from pathlib import Path
from typing import Final

from pyxdp_gossip.linux.bpf.kfuncs import kernel_has_struct
from pyxdp_gossip.linux.bpf.libbpf import BpfMap, BpfObject
from pyxdp_gossip.linux.bpf.libxdp import lib
from pyxdp_gossip.linux.bpf.links import PinnedLink

PROGRAMS: Final = {"resets": "xg_sent_reset", "resets_before_6_10": "xg_answered_by_reset"}
"""Maps each pin name to its program.

The second program is for kernels before 6.10. On those kernels, the reset tracepoint does not fire
for a reset that answers a segment of an unknown connection."""
# This type came with the newer tracepoint, so it also identifies a backport.
NEW_TRACEPOINT: Final = "trace_event_raw_tcp_send_reset"


def attach(pins: Path, maps: Mapping[str, BpfMap]) -> None:
    """Attaches and pins the programs, which count into the map `outcomes` even without an agent.

    Raises:
        HostError: The kernel does not allow programs on its tracepoints.
    """
    detach(pins)
    with closing(BpfObject("sent_resets", shared=maps)) as loaded:
        for name, program in PROGRAMS.items():
            if name == "resets" or not kernel_has_struct(NEW_TRACEPOINT):
                fd = loaded.program_fd(program)
                what = "cannot attach to the tracepoint for TCP resets"
                PinnedLink.create(pins / name, fd, 0, lib.BPF_TRACE_RAW_TP, 0, what).close()


def detach(pins: Path) -> None:
    """Detaches the programs that are pinned in `pins`."""
    for name in PROGRAMS:
        if (pins / name).exists():
            (pins / name).unlink(missing_ok=True)
