# SPDX-License-Identifier: BSD-2-Clause
"""Pins a killed agent's programs again if a second BPF file system was mounted over their pins."""

from __future__ import annotations

import socket
from collections.abc import Iterable
from typing import Final

from pyxdp_gossip.agent.dataplane.programs import entry, link_pins
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.errors import HostError, KernelError, RunningError
from pyxdp_gossip.linux.bpf import links, mounts, tcx
from pyxdp_gossip.linux.bpf.libxdp import lib

# The names that identify an attached XDP program as ours. "unknown" is included because the kernel
# does not report program names to a process without CAP_SYS_ADMIN.
OWN_PROGRAM: Final = ("xg_redirect", "unknown")


def repin(config: Config, indexes: Iterable[int]) -> None:
    """Pins the hidden links in the visible BPF file system. The maps are not recovered.

    Args:
        indexes: The indexes of the interfaces that may have an XDP program.

    Raises:
        RunningError: The programs belong to a running agent.
        HostError: CAP_SYS_ADMIN is missing.
    """
    pins = config.dataplane.pins
    if not mounts.is_covered(pins) or link_pins.pin_paths(pins):
        return
    for index in indexes:
        if links.attached_mode(index) and links.attached_names(index) in OWN_PROGRAM:
            _fail_if_running(config)
            _pin_links(config, index)
            return


def _pin_links(config: Config, index: int) -> None:
    pins = mounts.ensure_bpffs(config.dataplane.pins)
    try:
        for kind, link in links.related_links(index, entry.maps_behind):
            if kind == lib.BPF_LINK_TYPE_XDP:
                link.pin_at(link_pins.new_pin_path(pins))
            elif kind == lib.BPF_LINK_TYPE_CGROUP and not (pins / "sockops").exists():
                link.pin_at(pins / "sockops")
            elif kind == tcx.LINK_TYPE:
                link.detach()  # The next agent attaches its own tcx program.
            link.close()
    except KernelError:
        raise HostError(
            f"a second BPF file system is mounted over {pins}, and hides the pin of the attached "
            "XDP program: stop this service, run `pyxdp-gossip detach --config FILE` as root, and "
            "start the service again"
        ) from None


def _fail_if_running(config: Config) -> None:
    """Raises RunningError if an agent listens on the control socket.

    The folder lock cannot be used for this check, because the second file system hides it too.
    """
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as control:
        control.settimeout(1)
        try:
            control.connect(str(config.control_socket))
        except OSError:
            return
    raise RunningError(
        "an agent is running: stop it first. Its pinned programs are not visible, because another "
        f"BPF file system was mounted over {config.dataplane.pins}"
    )
