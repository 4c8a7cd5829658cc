# SPDX-License-Identifier: BSD-2-Clause
"""Probes for what a box needs from the kernel.

Each function returns None, or one line with the obstacle and its remedy.
"""

import os
from collections.abc import Collection

from pyxdp_gossip.capabilities import kernel_probes
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux.bpf.mounts import cgroup2_mount
from pyxdp_gossip.linux.bpf.privileges import thread_capabilities
from pyxdp_gossip.popbox import commands

CAPABILITIES = {
    "CAP_SYS_ADMIN": 21, "CAP_NET_ADMIN": 12, "CAP_NET_RAW": 13, "CAP_BPF": 39, "CAP_PERFMON": 38,
    "CAP_IPC_LOCK": 14,
}  # fmt: skip
"""The numbers of linux/capability.h. CAP_SYS_ADMIN includes CAP_BPF and CAP_PERFMON."""
PRIVILEGED = "use sudo on the host itself, or `docker run --privileged`"


def without_privileges(wanted: Collection[str] = ("CAP_SYS_ADMIN", "CAP_NET_ADMIN")) -> str | None:
    """Reads the capabilities, and loads a program: those of a user namespace do not allow that."""
    held = thread_capabilities()
    if missing := ", ".join(name for name in wanted if CAPABILITIES[name] not in held):
        return f"namespaces and BPF need root, and this process lacks {missing}; {PRIVILEGED}"
    if kernel_probes.has_xdp() is not True:
        return f"the kernel refuses XDP programs, as in a rootless container; {PRIVILEGED}"
    return None


def without_namespaces() -> str | None:
    """Configures a new network namespace, which ends with the command."""
    script = "ip link add type veth; ip link add type bridge; echo 1 >/proc/sys/net/ipv4/ip_forward"
    try:
        commands.run("cannot set up a network namespace", ["unshare", "--net", "sh", "-ec", script])
    except (HostError, OSError) as error:
        return f"{error}; it needs iproute2, veth and bridge; {PRIVILEGED}"
    return None


def without_btf() -> str | None:
    if kernel_probes.has_btf() is True:
        return None
    return f"there is no {kernel_probes.BTF}; boot a kernel with CONFIG_DEBUG_INFO_BTF"


def without_cgroups() -> str | None:
    try:
        tree = cgroup2_mount()
    except HostError:
        return "cgroup v2 is not mounted; run `mount -t cgroup2 none DIR` with an empty folder"
    return None if os.access(tree, os.W_OK) else f"cgroup v2 at {tree} is read-only; {PRIVILEGED}"


def first_obstacle() -> str | None:
    """Runs the probes in an order in which none fails because of an earlier one's obstacle."""
    return without_privileges() or without_namespaces() or without_btf() or without_cgroups()
