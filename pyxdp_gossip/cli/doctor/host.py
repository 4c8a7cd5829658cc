# SPDX-License-Identifier: BSD-2-Clause
"""Implements the `doctor` checks for the kernel, privileges, files, mounts and clock."""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from pyxdp_gossip.afxdp.tx_headroom import copy_mode_notice
from pyxdp_gossip.agent.control.access import obstacle
from pyxdp_gossip.agent.dataplane.loops.xsk_loops import needs_generic_mode
from pyxdp_gossip.api.client import readers_socket
from pyxdp_gossip.capabilities.report import Feature
from pyxdp_gossip.cli.doctor.finding import CheckContext, Finding
from pyxdp_gossip.cli.hardening import CAP_SYS_ADMIN
from pyxdp_gossip.config.dataplane import uses_loops
from pyxdp_gossip.errors import HostError, format_count
from pyxdp_gossip.linux.bpf import mounts
from pyxdp_gossip.linux.drivers.quirks import release
from pyxdp_gossip.linux.netlink import device_of

KERNEL_MIN: Final = (6, 1)
CAPABILITIES: Final = {
    12: "CAP_NET_ADMIN", 13: "CAP_NET_RAW", 38: "CAP_PERFMON", 39: "CAP_BPF",
}  # fmt: skip
# Every host needs these kernel features. AF_XDP is required only for loops.
REQUIRED_FEATURES: Final = ("xdp", "tcp-lookup", "sockops", "ring-buffer", "mmapable-arrays", "btf")
FALLBACKS: Final = {
    "socket-ends": "`pyxdp-gossip init` will fail, and the agent cannot detect a missing listener",
    "native-xdp": "the slower generic XDP mode is used",
    "managed-neighbours": "the agent refreshes neighbour entries itself",
}
# The Unix time of 2025-01-01. pyxdp-gossip was written later, so an earlier date must be wrong.
CLOCK_MIN_S: Final = 1_735_689_600


def kernel(context: CheckContext) -> Iterator[Finding]:
    """Checks the kernel's version. The probes decide, because distributions backport features."""
    name = context.features.kernel
    if release(name) < KERNEL_MIN:
        remedy = "if a feature is missing or the programs do not load, install Linux 6.1 or newer"
        yield Finding("kernel", "warning", f"Linux {name} is older than any tested kernel", remedy)
    else:
        yield Finding("kernel", "ok", f"Linux {name}")


def features(context: CheckContext) -> Iterator[Finding]:
    """Reports each kernel feature. The configuration decides how severe a missing feature is."""
    for feature in context.features.all:
        yield _feature(context, feature)
    found = context.features
    if context.link is not None:
        configured = context.config.dataplane.mode if context.config else "auto"
        mode = found.auto or "a mode that cannot be predicted"
        text = f'"auto" selects {mode}: {found.auto_because}'
        yield Finding(
            "mode", "ok", text if configured == "auto" else f'"{configured}" is configured'
        )
        if configured == "zero-copy" and (notice := copy_mode_notice(device_of(context.link))):
            yield Finding("zero-copy", "warning", notice, 'use another kernel, or mode = "auto"')


def _feature(context: CheckContext, feature: Feature) -> Finding:
    if feature.state == "unknown":
        return Finding(
            feature.name, "warning" if feature.name in REQUIRED_FEATURES else "ok", str(feature)
        )
    if feature.state == "yes":
        return Finding(feature.name, "ok", str(feature))
    config = context.config
    mode = config.dataplane.mode if config else "auto"
    remedy = f"it needs {feature.needs}"
    if feature.name in REQUIRED_FEATURES or (
        feature.name == "af-xdp" and config and uses_loops(config.dataplane, config.gossip)
    ):
        return Finding(feature.name, "problem", "no", remedy)
    if feature.name == "native-xdp" and mode in ("native", "copy", "zero-copy"):
        return Finding(feature.name, "problem", "no", f'set [dataplane] mode = "auto"; {remedy}')
    if feature.name == "af-xdp-zero-copy" and mode == "zero-copy":
        return Finding(feature.name, "problem", "no", f'set [dataplane] mode = "auto"; {remedy}')
    if feature.name == "native-xdp" and _needs_generic_mode(context):
        return Finding(feature.name, "ok", "no: this device needs generic mode without multicast")
    if feature.name in FALLBACKS:
        return Finding(feature.name, "warning", f"no: {FALLBACKS[feature.name]}", remedy)
    return Finding(feature.name, "ok", str(feature))


def _needs_generic_mode(context: CheckContext) -> bool:
    link, config = context.link, context.config
    return link is not None and config is not None and needs_generic_mode(device_of(link), config)


def missing_capabilities(context: CheckContext) -> list[str]:
    """Returns the names of the capabilities that the agent needs and this process lacks."""
    return [name for number, name in CAPABILITIES.items() if number not in context.capabilities]


def privileges(context: CheckContext) -> Iterator[Finding]:
    """Checks that this process has the capabilities that the agent needs."""
    if missing := missing_capabilities(context):
        yield Finding("privileges", "problem", f"{', '.join(missing)} missing", "run as root")
    else:
        text = "this process has all the capabilities that the agent needs"
        yield Finding("privileges", "ok", text)


def key_file(context: CheckContext) -> Iterator[Finding]:
    """Checks that the key file exists, is readable only by its owner, and contains keys."""
    if context.config is None:
        return
    if context.key_problem:
        yield Finding("key file", "problem", context.key_problem)
        return
    for warning in context.config.warnings:
        text, _, remedy = warning.partition("; ")
        yield Finding("key file", "warning", text, remedy or "set [gossip] key_file")
    if not context.config.warnings:
        yield Finding("key file", "ok", format_count(len(context.config.gossip.keys), "key"))


def control_socket(context: CheckContext) -> Iterator[Finding]:
    """Checks that the groups of [control] can reach the agent."""
    if (config := context.config) is None:
        return
    for key, group, path in (
        ("group", config.control_group, config.control_socket),
        ("readers", config.control_readers, readers_socket(config.control_socket)),
    ):
        if group and (found := obstacle(path, group)):
            text = f"[control] {key} {group} cannot reach the agent: {found[0]}"
            yield Finding("control socket", "warning", text, found[1])


def cgroup(context: CheckContext) -> Iterator[Finding]:
    """Checks the cgroup directory to which the sockops program is attached."""
    configured = context.config.dataplane.cgroup if context.config else None
    try:
        path = configured or mounts.cgroup2_mount()
    except HostError as error:
        yield Finding("cgroup", "problem", str(error))
        return
    if not (path / "cgroup.controllers").is_file():  # This file identifies a cgroup v2 directory.
        remedy = "set [dataplane] cgroup to a cgroup that contains the proxy"
        yield Finding("cgroup", "problem", f"{path} is not a cgroup v2 directory", remedy)
    else:
        yield Finding("cgroup", "ok", str(path))


def bpf_file_system(context: CheckContext) -> Iterator[Finding]:
    """Checks that the pin directory is on a BPF file system, or that the agent can mount one."""
    if context.config is None:
        return
    path = Path(context.config.dataplane.pins)
    mounted = mounts.mount_points(mounts.MOUNTS.read_text())
    is_mounted = mounts.type_at(path, mounted) == "bpf"
    if not is_mounted and not path.is_relative_to(mounts.BPFFS):
        remedy = f"set [dataplane] pins to a directory under {mounts.BPFFS}"
        yield Finding("BPF file system", "problem", f"{path} is not on a bpffs mount", remedy)
    elif is_mounted:
        yield Finding("BPF file system", "ok", f"{path} is on a bpffs mount")
    elif CAP_SYS_ADMIN in context.capabilities:
        yield Finding("BPF file system", "ok", f"the agent will mount bpffs at {mounts.BPFFS}")
    else:
        remedy = f"mount -t bpf bpf {mounts.BPFFS}"
        text = "bpffs is not mounted, and this process needs CAP_SYS_ADMIN to mount it"
        yield Finding("BPF file system", "problem", text, remedy)


def clock(context: CheckContext) -> Iterator[Finding]:
    """Checks that the clock is set. Peers are slow to accept an agent whose clock is behind."""
    now = time.time()
    if now < CLOCK_MIN_S:
        date = time.strftime("%Y-%m-%d", time.gmtime(now))
        remedy = "set the clock, and run an NTP client"
        yield Finding(
            "clock", "problem", f"the system clock is far behind: it shows {date}", remedy
        )
    else:
        yield Finding("clock", "ok", time.strftime("%Y-%m-%d %H:%M:%SZ", time.gmtime(now)))
