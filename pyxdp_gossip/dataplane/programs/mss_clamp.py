# SPDX-License-Identifier: BSD-2-Clause
"""Clamps the MSS in the SYN-ACKs of listeners that existed before the sockops program."""

from __future__ import annotations

from typing import Literal

from pyxdp_gossip.bpf import iterator
from pyxdp_gossip.bpf.libbpf import BpfObject


def clamp_listeners(sessions: BpfObject, mss: int | Literal["auto"] | None) -> None:
    """Runs the clamping iterator over all TCP sockets in the calling thread's network namespace.

    Args:
        sessions: The BPF object of the sockops program. Its configuration map must be filled.
        mss: The configured MSS. With None, nothing is clamped.

    Raises:
        HostError: The kernel has no BPF iterator for TCP sockets.
    """
    if mss is not None:
        program = sessions.program_fd("xg_clamp_listeners")
        reader = iterator.begin(
            program, "cannot apply [dataplane] mss to the listening sockets (BPF iterator)"
        )
        for _ in iterator.each_part(reader):
            pass  # The program has no output.
