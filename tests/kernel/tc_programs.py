# SPDX-License-Identifier: BSD-2-Clause
"""Counts the tc programs of an interface, which `tc` shows only if they are filters."""

import socket
import subprocess

import pytest

from pyxdp_gossip.linux.bpf import tcx
from pyxdp_gossip.linux.bpf.kernel_release import running_release

HAS_TCX = running_release() >= (6, 6)
requires_tcx = pytest.mark.needs(linux="6.6")


def tc_programs(device: str, direction: str) -> int:
    """Counts the tcx programs and BPF filters of a device in the calling thread's namespace."""
    shown = subprocess.check_output(["tc", "filter", "show", "dev", device, direction], text=True)
    links = tcx.programs(socket.if_nametoindex(device), direction) or ()
    return len(links) + shown.count("direct-action")
