# SPDX-License-Identifier: BSD-2-Clause
"""Finds host settings that cause packet loss while the agent runs.

`CHECKS` lists all checks. `doctor` prints the faults that the checks find. The agent logs the same
faults when it attaches its program, and `status` shows each fault until it is fixed.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from shlex import quote
from typing import Final

from pyxdp_gossip.agent.dataplane.checks.interface_hint import name_of
from pyxdp_gossip.agent.dataplane.programs import tc
from pyxdp_gossip.agent.dataplane.settings import ATTACH_MODES
from pyxdp_gossip.agent.dataplane.uplink import Uplink
from pyxdp_gossip.config.announce import CHECKS_ONLY
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.config.dataplane import uses_loops
from pyxdp_gossip.errors import abbreviate_list
from pyxdp_gossip.linux.bpf.kernel_release import running_release
from pyxdp_gossip.linux.bpf.mounts import OWN_MOUNTS, is_private
from pyxdp_gossip.linux.drivers.native_xdp import reveal_headers
from pyxdp_gossip.linux.drivers.quirks import (
    KEEP_PROGRAM,
    resets_link,
)
from pyxdp_gossip.linux.drivers.zero_copy_faults import USE_COPY_MODE, zero_copy_fault
from pyxdp_gossip.linux.netlink import Link, has_rx_vlan_offload, xdp_ports
from pyxdp_gossip.linux.netlink.device import has_xdp_xmit, query_state
from pyxdp_gossip.linux.netlink.listeners import Listeners
from pyxdp_gossip.linux.netlink.nat_rules import dnat_scope, may_have_kube_proxy
from pyxdp_gossip.linux.netlink.veth_peer import veth_peer_of
from pyxdp_gossip.session import REPLY_TRACKED_SESSIONS, Service

SYSCTL: Final = Path("/proc/sys/net/ipv4")


@dataclass(frozen=True, slots=True)
class Setup:
    """The input of a check: one interface, and the settings with which the agent uses it.

    Attributes:
        mode: The XDP attach mode, "native" or "skb".
        config: The configuration, or None if `doctor` was run without one.
        version: The IP version that is used between the hosts.
        services: The services of the configuration or of the running agent.
        reads_any_buffer: Whether the program also finds headers behind a frame's first buffer.
    """

    uplink: Uplink
    mode: str
    config: Config | None
    version: int
    services: Collection[Service]
    reads_any_buffer: bool = False


@dataclass(frozen=True, slots=True)
class SettingFault:
    """A fault's description, its remedy, and the values for the log fields in `Check.fields`."""

    text: str
    remedy: str
    values: Mapping[str, object] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Check:
    """One row of `CHECKS`.

    Attributes:
        name: The name that `doctor` and `status` show.
        find: Yields the faults. It raises HostError or OSError if the kernel cannot be queried.
        event: The name of the log event.
        fields: The fields of the log event, in addition to `interface`.
        ok_text: The text that `doctor` prints if there is no fault. With "", it prints no line.
        needs_config: Whether the check is skipped if there is no configuration.
        breaks_connections: If True, `doctor` reports a fault as a problem, and the agent logs the
            fault as an error. If False, the fault is only a warning.
        is_host_wide: Whether the result is the same for every interface.
    """

    name: str
    find: Callable[[Setup], Iterator[SettingFault]]
    event: str
    fields: tuple[str, ...] = ()
    ok_text: str = ""
    needs_config: bool = False
    breaks_connections: bool = False
    is_host_wide: bool = False


def _native_devices(setup: Setup) -> list[Link]:
    """Returns the devices that run the program in native mode, including a bond's ports."""
    device = setup.uplink.device
    return [device, *xdp_ports(device)] if setup.mode == "native" else []


def egress_hook(setup: Setup) -> Iterator[SettingFault]:
    """Checks for a qdisc or a filter that is in the way of the egress program, before Linux 6.6."""
    has_mss = setup.config is not None and setup.config.dataplane.mss is not None
    is_needed = has_mss or any(
        service.sessions in REPLY_TRACKED_SESSIONS for service in setup.services
    )
    if is_needed and (remedy := tc.EGRESS.obstacle(setup.uplink.device.index)):
        what = "[dataplane] mss" if has_mss else "the tracking of UDP sessions"
        yield SettingFault(f"{what} may not work on {setup.uplink.device.name}", remedy)


def ingress_hook(setup: Setup) -> Iterator[SettingFault]:
    """Checks for a filter that runs before the ingress program, before Linux 6.6."""
    device = setup.uplink.device
    if tc.INGRESS.filter.is_attached(device.index) and (
        remedy := tc.INGRESS.obstacle(device.index)
    ):
        text = f"a filter on {device.name} may keep forwarded packets from the agent's own"
        yield SettingFault(text, remedy)


def offloads(setup: Setup) -> Iterator[SettingFault]:
    """Checks for offloads and driver limits that corrupt strays or prevent sending them."""
    name, device, mode = setup.uplink.name, setup.uplink.device, setup.mode
    is_one_of_several = setup.config is not None and len(setup.config.host.uplinks) > 1
    # The kernel inserts the removed tag again, also on an uplink with another VLAN or none.
    is_tagged = is_one_of_several and mode == "skb" and setup.uplink.link.vlan is not None
    if is_tagged and has_rx_vlan_offload(device.name):
        yield SettingFault(
            f"strays that arrive on {name} keep its VLAN tag when they leave on another interface",
            f"ethtool -K {quote(device.name)} rxvlan off",
        )
    if device.kind == "veth":
        yield from _peer_checksum_offload(setup.uplink)
    elif is_one_of_several and mode == "native" and has_xdp_xmit(device.index) is False:
        yield SettingFault(
            f"the driver of {name} cannot send redirected XDP frames, so strays that arrive on "
            f"another interface and leave on {name} are lost",
            'set [dataplane] mode = "skb"',
        )


def _peer_checksum_offload(uplink: Uplink) -> Iterator[SettingFault]:
    """Checks for TX checksum offload on a veth's peer.

    The offload leaves checksums incomplete, and no hardware completes them after encapsulation.
    """
    peer = veth_peer_of(uplink.device)
    if peer.has_checksum_offload:  # It is None if the peer is in a namespace that cannot be seen.
        yield SettingFault(
            f"packets arrive on {uplink.name} with incomplete checksums, so strays are lost",
            f"{peer.command}ethtool -K {quote(peer.name)} tx off",
        )


def veth_peer(setup: Setup) -> Iterator[SettingFault]:
    """Checks that a veth's peer can receive the packets that the XDP program sends.

    A peer with neither XDP nor GRO has no NAPI instance, so the kernel drops these packets
    (veth_xdp_xmit() in drivers/net/veth.c, Linux 7.3). Linux before 6.3 does not report whether the
    peer can receive them, so the peer's own settings decide there.
    """
    name, device = setup.uplink.name, setup.uplink.device
    if device.kind != "veth" or (reported := has_xdp_xmit(device.index)):
        return
    peer = veth_peer_of(device)
    if reported is False or peer.has_napi is False:
        yield SettingFault(
            f"the veth peer of {name} drops the packets that the XDP program sends, such as probe "
            "replies",
            f"{peer.command}ethtool -K {quote(peer.name)} gro on",
        )


def driver(setup: Setup) -> Iterator[SettingFault]:
    """Checks whether the driver resets its link each time the agent starts or stops."""
    is_kept = setup.config is None or setup.config.host.on_stop != "leave"
    for device in () if is_kept else _native_devices(setup):
        if warning := resets_link(device):
            yield SettingFault(warning, KEEP_PROGRAM)


def kept_mode(setup: Setup) -> Iterator[SettingFault]:
    """Checks that the attached program runs in the configured mode.

    A restart keeps the mode, because the kernel cannot change it atomically. Strays are reset while
    no program is attached, and some drivers lose their link, so the hosts must change in turn.
    """
    if setup.config is None:
        return
    options, device = setup.config.dataplane, setup.uplink.device
    wanted = ATTACH_MODES[options.mode]
    if wanted == "auto" or not os.path.exists(options.pins):
        return
    if (found := query_state(device.index).attached) and found.mode != wanted:
        yield SettingFault(
            f'[dataplane] mode is "{options.mode}", but the XDP program on {device.name} runs in '
            f"mode {found.mode}, which a restart keeps",
            "on one host at a time, drain, run `pyxdp-gossip leave`, start the agent, and undrain",
        )


def hidden_headers(setup: Setup) -> Iterator[SettingFault]:
    """Checks for mlx5 with jumbo frames, where the XDP program may not see any packet's headers."""
    for device in () if setup.reads_any_buffer else _native_devices(setup):
        if command := reveal_headers(device):
            yield SettingFault(
                f"at an MTU of {device.mtu}, the XDP program cannot read the packets of "
                f"{device.name}, so other hosts' connections that arrive here are reset",
                command,
            )


def zero_copy(setup: Setup) -> Iterator[SettingFault]:
    """Checks whether the agent refuses the configured zero-copy mode on this device."""
    config = setup.config
    if not config or config.dataplane.mode != "zero-copy":
        return
    is_wanted = uses_loops(config.dataplane, config.gossip)
    if is_wanted and (reason := zero_copy_fault(setup.uplink.device, running_release())):
        yield SettingFault(reason, USE_COPY_MODE)


def bound_listeners(setup: Setup) -> Iterator[SettingFault]:
    """Checks for listeners that are bound to a device on which not all strays arrive."""
    listeners, name = Listeners(service.port for service in setup.services), setup.uplink.name
    uplinks = setup.config.host.uplinks if setup.config else ()
    for service in setup.services:
        if index := listeners.bound_elsewhere(service, setup.uplink.link, uplinks):
            other = name_of(index)
            yield SettingFault(
                f"{service} is bound to {other}, but other hosts forward its packets to {name}, so "
                "it is only observed, and its connections break when the next hops change",
                f"bind the listener to no device, or name only {other} in [host] interface",
                {"services": [str(service)]},
            )


def unread_nat_rules(setup: Setup) -> Iterator[SettingFault]:
    """Checks for services that count as served only because the NAT rules are too many to read.

    The rules of kube-proxy are never read, because Kubernetes reports the backends.
    """
    if not setup.services or not dnat_scope().is_unknown or may_have_kube_proxy():
        return
    checks = (setup.config.announce if setup.config else None) or CHECKS_ONLY
    listeners = Listeners(service.port for service in setup.services)
    if unproven := [
        service
        for service in setup.services
        if service.protocol == "tcp"
        and not listeners.has_listener(service)
        and not checks.target(service)
    ]:
        yield SettingFault(
            "the firewall has too many rules to read, so a NAT rule is assumed to serve "
            f"{abbreviate_list(unproven)}, and other hosts may drain in favour of this one",
            "start the proxy, or set [[service]] check if it is behind NAT",
        )


def reverse_path_filter(setup: Setup) -> Iterator[SettingFault]:
    """Checks for strict reverse path filtering.

    The kernel uses the larger of the values for "all" and for the interface
    (Documentation/networking/ip-sysctl.rst).
    """
    name = setup.uplink.name
    if max(_sysctl(f"conf/{scope}/rp_filter") or 0 for scope in ("all", name)) == 1:
        yield SettingFault(
            "strict reverse path filtering drops a client's packets unless the route back to the "
            f"client uses {name}",
            f"sysctl -w {quote(f'net/ipv4/conf/{name}/rp_filter=2')}",
        )


def syn_cookies(_setup: Setup) -> Iterator[SettingFault]:
    """Checks that SYN cookies are enabled."""
    if _sysctl("tcp_syncookies") == 0:
        yield SettingFault(
            "SYN cookies are off, so a SYN flood can make the services unreachable",
            "sysctl -w net.ipv4.tcp_syncookies=1",
        )


def _sysctl(name: str) -> int | None:
    try:
        return int((SYSCTL / name).read_text())
    except (OSError, ValueError):
        return None


def private_mounts(setup: Setup) -> Iterator[SettingFault]:
    """Checks whether the pins disappear with this process, as they do under `ip netns exec`."""
    if setup.config is not None and is_private(setup.config.dataplane.pins):
        yield SettingFault(
            "the BPF file system is mounted only for this process, so forwarding stops "
            "with the agent",
            OWN_MOUNTS,
        )


CHECKS: Final = (
    Check("offloads", offloads, "packets lost", ok_text="no offload setting causes packet loss"),
    Check("tc", egress_hook, "packets lost"),
    Check("tc ingress", ingress_hook, "packets lost"),
    Check("far end", veth_peer, "packets lost"),
    Check("driver", driver, "link resets"),
    Check("mode", kept_mode, "mode not applied"),
    Check("jumbo frames", hidden_headers, "packets lost", breaks_connections=True),
    Check("zero-copy", zero_copy, "no AF_XDP"),
    Check("listener", bound_listeners, "no listener", ("services",), breaks_connections=True),
    Check("NAT rules", unread_nat_rules, "config warning", is_host_wide=True),
    Check("rp_filter", reverse_path_filter, "sysctl", ok_text="not strict"),
    Check("tcp_syncookies", syn_cookies, "sysctl", ok_text="on", is_host_wide=True),
    Check("BPF file system", private_mounts, "private mounts", is_host_wide=True),
)


def checks_of(*, is_first: bool) -> list[Check]:
    """Returns the checks for an interface. Only the first interface gets the host-wide checks."""
    return [check for check in CHECKS if is_first or not check.is_host_wide]
