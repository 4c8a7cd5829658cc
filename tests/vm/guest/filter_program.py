# SPDX-License-Identifier: BSD-2-Clause
"""Runs xdp-filter beside the agent's program, and lists the programs of an interface."""

from __future__ import annotations

from typing import Final

from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.bpf import links
from tests.kernel.dataplane_fixture import DEVICE
from tests.kernel.namespaces import Namespace, command
from tests.vm import xdp_tools

FILTER: Final = "xdpfilt_alw_all"


def xdp_filter(host: Namespace, *words: str) -> str:
    """Runs xdp-filter in a host's network namespace, with the guest's BPF file system."""
    enter = ["nsenter", f"--net=/run/netns/{host.name}"]
    return command(*enter, str(xdp_tools.BINARIES / "xdp-filter"), *words)


def names(host: Namespace) -> str:
    """Returns the programs on the host's interface, in the order in which they run."""
    index = host.run(netlink.link, DEVICE).index
    return str(host.run(links.attached_names, index))
