# SPDX-License-Identifier: BSD-2-Clause
"""Implements the `doctor` check that loads the agent's programs with the agent's capabilities."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from ipaddress import IPv4Address
from typing import Final

from pyxdp_gossip.agent.dataplane.maps.host_maps import HostMaps
from pyxdp_gossip.agent.dataplane.settings import DataplaneSettings
from pyxdp_gossip.cli.doctor.finding import CheckContext, Finding
from pyxdp_gossip.cli.doctor.host import missing_capabilities
from pyxdp_gossip.cli.hardening import drop_capabilities
from pyxdp_gossip.config.config import Config, TableConfig
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.bpf.kfuncs import Obstacle
from pyxdp_gossip.linux.bpf.libbpf import BpfObject

CHECK: Final = "BPF programs"
UNIT: Final = "pyxdp-gossip.service"
QUERY_TIMEOUT_S: Final = 30
# The capabilities that the kernel examines when it loads a program (linux/capability.h).
LOADING: Final = {"cap_net_admin": 12, "cap_sys_admin": 21, "cap_perfmon": 38, "cap_bpf": 39}
# The tables' sizes do not matter to the verifier, and a running agent may need the memory.
SMALL_TABLES: Final = TableConfig(sessions_v4=1024, sessions_v6=1024, clients_udp=1024)


def programs(context: CheckContext) -> Iterator[Finding]:
    """Loads the programs, with no more capabilities than the installed unit has. Attaches none."""
    if missing_capabilities(context):
        yield Finding(CHECK, "warning", "not loaded, because privileges are missing", "run as root")
        return
    config = context.config or Config.from_dict({"gossip": {"insecure": True}})
    allowed = unit_capabilities()
    # Capabilities belong to a thread, so the other checks keep theirs. They must load no BPF object
    # afterwards, because libbpf caches this thread's feature probes for the whole process.
    with ThreadPoolExecutor(1) as thread:
        yield from thread.submit(_load, config, allowed).result()


def unit_capabilities() -> frozenset[str] | None:
    """Returns the unit's bounding set, with its drop-ins applied, or None if there is no unit."""
    words = ["systemctl", "show", "--property=LoadState,CapabilityBoundingSet", UNIT]
    try:
        done = subprocess.run(
            words, capture_output=True, text=True, timeout=QUERY_TIMEOUT_S, check=True
        )
    except (OSError, subprocess.SubprocessError):  # This host does not run systemd.
        return None
    unit = dict(line.partition("=")[::2] for line in done.stdout.splitlines())
    is_loaded = unit.get("LoadState") == "loaded"
    return frozenset(unit["CapabilityBoundingSet"].split()) if is_loaded else None


def _load(config: Config, allowed: frozenset[str] | None) -> list[Finding]:
    whose = "this process" if allowed is None else UNIT
    if allowed is not None:
        drop_capabilities([number for name, number in LOADING.items() if name not in allowed])
    slots = {service: slot for slot, service in enumerate(config.services)}
    settings = DataplaneSettings(replace(config, table=SMALL_TABLES), IPv4Address(0), slots)
    try:
        with closing(HostMaps(settings)) as maps:
            BpfObject("gossip_wakeup").close()
            return [
                Finding(CHECK, "ok", f"the programs load with the capabilities of {whose}"),
                *_reset_counters(maps),
                *_conntrack(maps.redirect.conntrack_obstacle),
            ]
    except HostError as error:
        text = f"the programs do not load with the capabilities of {whose}: {error}"
        return [Finding(CHECK, "problem", text)]


def _reset_counters(maps: HostMaps) -> Iterator[Finding]:
    try:
        BpfObject("sent_resets", shared=maps.by_name).close()
    except HostError as error:
        yield Finding(CHECK, "warning", f"resets are not counted: {error}")


def _conntrack(obstacle: Obstacle | None) -> Iterator[Finding]:
    if obstacle is None:
        yield Finding("conntrack", "ok", "the BPF programs can look up sessions behind NAT")
    elif netlink.has_dnat_rules():
        text = (
            "stray packets of services behind NAT are counted, but not forwarded: "
            f"{obstacle.reason}"
        )
        yield Finding("conntrack", "warning", text, obstacle.remedy)
    else:
        yield Finding("conntrack", "ok", "not needed, because this host has no DNAT rule")
