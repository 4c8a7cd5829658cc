# SPDX-License-Identifier: BSD-2-Clause
"""Checks the configuration against this host, creates the gossip core, and logs the start."""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from pathlib import Path

from pyxdp_gossip._native import OwnershipLog
from pyxdp_gossip.afxdp.tx_headroom import copy_mode_notice
from pyxdp_gossip.agent.dataplane.checks import faults, interface_hint
from pyxdp_gossip.agent.dataplane.dataplane import Dataplane
from pyxdp_gossip.agent.dataplane.identity import id_file_warning, store_id
from pyxdp_gossip.agent.dataplane.loops.xsk_loops import needs_generic_mode
from pyxdp_gossip.agent.dataplane.settings import DataplaneSettings
from pyxdp_gossip.agent.dataplane.uplink import Uplink
from pyxdp_gossip.agent.dataplane.uplink_choice import underlay_address, uplink_conflict
from pyxdp_gossip.agent.log.adapter import Logger
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.config.dataplane import check_hand_off
from pyxdp_gossip.errors import ConfigError, HostError
from pyxdp_gossip.forward.encapsulation import ENCAPSULATIONS
from pyxdp_gossip.gossip import GossipCore, LocalHost
from pyxdp_gossip.gossip.events import SeedsChanged
from pyxdp_gossip.gossip.sealing import Envelope
from pyxdp_gossip.gossip.wire.messages import MemberEntry
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.bpf.links import attached_names
from pyxdp_gossip.linux.descriptors.folders import make_folder
from pyxdp_gossip.linux.netlink.unsupported_services import served_elsewhere
from pyxdp_gossip.session import Service


def dataplane_settings(config: Config, services: Mapping[Service, int]) -> DataplaneSettings:
    """Returns the data path's settings: the configuration, plus this host's underlay address.

    Args:
        services: maps each service to its slot.

    Raises:
        ConfigError: the underlay mixes address families, this host is listed among its own
            peers, or the interface is a port of a bridge or bond.
        HostError: the interface is missing, or has no address.
    """
    _check_interfaces(config)
    gossip, options = config.gossip, config.dataplane
    check_hand_off(options.encapsulation, options.hand_off, options.hand_off_exempt)
    address = underlay_address(config)
    same_family = f"must be in the same address family as this host's address, {address}"
    if gossip.group and gossip.group.version != address.version:
        raise ConfigError(f"[gossip] group is {gossip.group}, but {same_family}")
    for member in gossip.members:
        if member.version != address.version:
            raise ConfigError(f"[gossip] members has {member}, which {same_family}")
    check_services(config, services)
    return DataplaneSettings(config, address, services)


def check_services(config: Config, services: Collection[Service]) -> None:
    """Rejects the services whose connections bypass the sockets of this network namespace.

    The agent would find no socket for those connections, and would reset them.

    Raises:
        ConfigError: there is such a service. The message names the service and the cause.
        HostError: the kernel refused the query.
    """
    vrf = netlink.link(config.host.interface).vrf
    if elsewhere := served_elsewhere(services, config.host.uplinks, vrf):
        service, reason = next(iter(elsewhere.items()))
        fault = faults.served_elsewhere(service, reason)
        raise ConfigError(f"[[service]] {fault}")


def _check_interfaces(config: Config) -> None:
    links = [_link(config, name) for name in config.host.uplinks]
    for link in links:
        fault, remedy = interface_hint.why_unusable(link, config.host.uplinks)
        if fault:
            raise ConfigError(f"{fault}: {remedy}")
    if conflict := uplink_conflict(links):
        raise ConfigError(
            f"[host] interfaces: {conflict}; list only one of them, and route both the clients and "
            "the other hosts through it"
        )


def _link(config: Config, name: str) -> netlink.Link:
    try:
        return netlink.link(name)
    except HostError as error:
        new_name = interface_hint.find_renamed(config)
        if not new_name:
            raise
        remedy = interface_hint.advice_to_use(new_name, config.host.uplinks)
        raise HostError(f"{error}; it may have been renamed to {new_name}: {remedy}") from None


def make_core(
    config: Config,
    dataplane: Dataplane,
    log: OwnershipLog,
    services: Mapping[int, Service],
    make_room: Callable[[int], bool],
) -> GossipCore:
    """Creates the gossip core for a new incarnation, on top of the data path's tables.

    Args:
        log: the ownership log, which uses the same tables.
        services: maps each slot to its service.
        make_room: the argument of `GossipCore`.
    """
    incarnation_file = config.control_socket.with_suffix(".incarnation")
    envelope = Envelope(
        config.host.id,
        next_incarnation(incarnation_file, time.time_ns()),
        int.from_bytes(os.urandom(8), "big"),
        site=config.gossip.site,
        keys=config.gossip.keys,
        cipher=config.gossip.cipher,
        group=config.gossip.group,
    )
    dataplane.owners.activate(config.host.id)
    address, port = dataplane.settings.address, config.dataplane.tunnel_port
    tunnel_format = 1 + ENCAPSULATIONS[config.dataplane.encapsulation].number
    # Read both clocks together, because the hosts align their heartbeats to the wall clock.
    wall, now = time.time_ns(), time.monotonic_ns()
    core = GossipCore(
        LocalHost(
            config.host.id, address, port, services, tunnel_format, dataplane.has_predecessor
        ),
        envelope,
        log=log,
        owners=dataplane.owners,
        tables={4: dataplane.table4, 6: dataplane.table6},
        # A program may have changed these two settings with dataclasses.replace().
        timing=replace(
            config.gossip.timing,
            silence_ms=config.dataplane.silence_s * 1000,
            forget_ms=config.gossip.forget_after_s * 1000,
        ),
        wall_offset=wall - now,
        now=now,
        adopted=[
            MemberEntry(adopted.host, adopted.tunnel_port, 0, adopted.address)
            for adopted in dataplane.adopted_hosts
        ],
        has_group=config.gossip.group is not None,
        port=config.gossip.port,
        make_room=make_room,
    )
    core.handle_event(SeedsChanged(config.gossip.members), now)
    return core


def store_picked_id(config: Config, log: Logger) -> None:
    """Stores the id for the next start, and warns if its file was invalid or is not writable."""
    if warning := id_file_warning(config):
        log.warning("config warning", text=warning)
    try:
        store_id(config)
    except OSError as error:
        log.warning("id not stored", file=str(config.host.id_file), reason=error.strerror)


def warn_of_settings_without_effect(config: Config, log: Logger) -> None:
    """Warns of the settings that this version accepts but ignores."""
    if config.peers:
        text = "[[peer]] has no effect, because the agent uses the kernel's routes"
        log.warning("config warning", text=text)


def warn_of_observed_services(config: Config, log: Logger) -> None:
    """Warns of services with `forward = "observe"`, whose sessions are not protected."""
    observed = [str(service) for service in config.services if service.forward == "observe"]
    if observed:
        text = (
            f"{len(observed)} of {len(config.services)} services are only observed: their strays "
            'are counted, but not forwarded; to protect them, set forward = "on"'
        )
        log.warning("only observing", text=text, services=observed)


def log_adoption(dataplane: Dataplane, log: Logger) -> None:
    """Logs whether the data path has adopted the previous agent's maps, if there were any."""
    if dataplane.adopted:
        sessions = len(dataplane.table4) + len(dataplane.table6)
        others = len(dataplane.adopted_hosts)
        log.info("maps adopted", sessions=sessions, others=others, hosts=others)
    elif dataplane.rebuilt_because:
        log.info("maps rebuilt", reason=dataplane.rebuilt_because)


def log_attachment(dataplane: Dataplane, uplink: Uplink, log: Logger) -> None:
    """Logs the XDP program's mode and the forwarding method, and why a faster one is not in use."""
    name, device, attached = uplink.name, uplink.device, dataplane.attachments.for_uplink(uplink)
    log.info("attached", interface=name, mode=attached.mode, forwarding=dataplane.forwarding)
    if attached.replaced_pins:
        text = (
            f"replaced another agent's XDP program on {name} (its pins were in "
            f"{attached.replaced_pins})"
        )
        log.info("program replaced", text=text, interface=name)
    if attached.is_dispatched:
        programs = attached_names(device.index)
        log.info("in libxdp's dispatcher", interface=name, programs=programs)
    if missing := dataplane.xsk.loops.missing if dataplane.xsk.loops else None:
        text = (
            f"AF_XDP is not in use, so the XDP program forwards all strays itself: {missing.reason}"
        )
        (log.info if missing.is_inherent else log.warning)("no AF_XDP", text=text, interface=name)
    is_replaced = (dataplane.settings.config.dataplane.mode, dataplane.forwarding) == (
        "zero-copy",
        "copy",
    )
    if is_replaced:
        log.warning("config warning", text=copy_mode_notice(device))
    if attached.refused_native:
        text = f"the XDP program runs in generic mode, which is slower: {attached.refused_native}"
        if needs_generic_mode(device, dataplane.settings.config):
            # A later start may get native mode, because generic_xdp_install() has turned LRO off.
            text = (
                f"the XDP program runs in generic mode, which {device.name} needs without "
                'multicast; to keep this mode, set [dataplane] mode = "skb"'
            )
        log.warning("generic mode", text=text, interface=name)


def next_incarnation(path: Path, wall: int) -> int:
    """Returns the new incarnation: the wall clock time, but always more than the last incarnation.

    Args:
        path: the file that stores the last incarnation. Errors in reading or writing the file are
            ignored. The incarnation may then decrease if the clock was set back, but the envelope's
            random salt still keeps the encryption nonces unique.
        wall: ns since 1970.
    """
    try:
        last = int(path.read_text())
    except (OSError, ValueError):
        last = 0
    incarnation = max(wall, last + 1) & 0xFFFFFFFFFFFFFFFF
    with contextlib.suppress(OSError):
        make_folder(path.parent)
        path.write_text(f"{incarnation}\n")
    return incarnation
