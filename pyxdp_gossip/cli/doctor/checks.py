# SPDX-License-Identifier: BSD-2-Clause
"""Lists and runs the checks of `doctor`, which are read-only and work with or without an agent."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.agent.dataplane.identity import with_identity
from pyxdp_gossip.agent.dataplane.uplink_choice import (
    group_conflict,
    underlay_address,
    with_interface,
)
from pyxdp_gossip.capabilities.report import features
from pyxdp_gossip.cli.doctor import host as doctor_host
from pyxdp_gossip.cli.doctor import network as doctor_network
from pyxdp_gossip.cli.doctor.finding import CheckContext, Finding
from pyxdp_gossip.cli.doctor.peers import others
from pyxdp_gossip.cli.doctor.programs import programs
from pyxdp_gossip.cli.doctor.routing_daemon import announced
from pyxdp_gossip.cli.doctor.unprotected import unprotected
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.config.member_source import MemberSource, ResolvedMembers
from pyxdp_gossip.config.text_file import read_toml
from pyxdp_gossip.errors import ConfigError, HostError
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.bpf.privileges import thread_capabilities

Check = Callable[[CheckContext], Iterable[Finding]]
CHECKS: Final[tuple[Check, ...]] = (
    doctor_host.kernel,
    doctor_host.privileges,
    programs,
    doctor_network.interface,
    doctor_host.features,
    doctor_network.default_route,
    doctor_network.address,
    doctor_network.paths,
    doctor_network.multicast,
    doctor_network.ports,
    doctor_host.key_file,
    doctor_host.control_socket,
    others,
    doctor_host.cgroup,
    doctor_host.bpf_file_system,
    doctor_network.services,
    unprotected,
    announced,
    doctor_network.settings,
    doctor_network.program,
    doctor_network.agent,
    doctor_host.clock,
)

UPLINK_CHECKS: Final = (
    doctor_network.interface,
    doctor_host.features,
    doctor_network.paths,
    doctor_network.settings,
    doctor_network.program,
)
"""The checks that are repeated for each additional interface."""


def examine(context: CheckContext) -> list[Finding]:
    """Runs all checks in order and returns their findings.

    If a check raises HostError or OSError, the error is reported as a warning.
    """
    found = _findings(context, CHECKS)
    for name in context.other_interfaces:
        uplink_context = build_context(context.path, name)
        found += [
            replace(finding, check=f"{finding.check} ({name})")
            for finding in _findings(uplink_context, UPLINK_CHECKS)
        ]
    return found


def _findings(context: CheckContext, checks: Iterable[Check]) -> list[Finding]:
    found: list[Finding] = []
    for check in checks:
        try:
            found += check(context)
        except (HostError, OSError) as error:
            text = f"could not be checked: {error}"
            found.append(Finding(check.__name__.replace("_", " "), "warning", text))
    return found


def build_context(path: Path | None, interface: str | None) -> CheckContext:
    """Collects the facts about this host that the checks need.

    Args:
        path: The path of the configuration file, or None.
        interface: The interface to check instead of the configured one, or None.

    Raises:
        ConfigError: The configuration cannot be read, or has an error that is not about the key
            file.
    """
    config, key_problem = (None, "") if path is None else load(path)
    conflict = None
    if config:
        with suppress(HostError):  # The checks of the interface and the address report the cause.
            conflict = group_conflict(config)
        with suppress(HostError):
            # The steps are separate, so that the interface is kept even if `with_identity` fails.
            config = with_interface(config)
            config = with_identity(config)
    name = interface or (config.host.interface if config else "")
    link = None
    with suppress(HostError):  # The `interface` check reports a missing interface.
        link = netlink.link(name)
    address = _address_on(config, name) if config and link else None
    return CheckContext(
        config=config,
        key_problem=key_problem,
        path=path,
        interface=name,
        link=link,
        address=address,
        features=features(netlink.device_of(link).name if link else None),
        capabilities=thread_capabilities(),
        other_interfaces=config.host.uplinks[1:] if config and not interface else (),
        members=MemberSource(config.gossip, address.version if address else 4).poll()
        if config
        else ResolvedMembers(),
        group_conflict=conflict,
    )


def load(path: Path) -> tuple[Config, str]:
    """Returns the configuration and the key file's error message, which is "" if there is no error.

    Raises:
        ConfigError: The configuration has an error that is not about the key file.
    """
    try:
        return Config.load(path), ""
    except ConfigError as error:
        problem = error
    try:
        data = read_toml(path)
        if data["gossip"].pop("key_file", None) is not None:
            data["gossip"]["insecure"] = True
            return Config.from_dict(data, label=str(path), folder=path.parent), str(problem)
    except (ValueError, KeyError, AttributeError, TypeError, ConfigError):
        pass  # The first error describes the problem, and is raised below.
    raise problem


def _address_on(config: Config, interface: str) -> Address | None:
    """Returns the address that an agent on this interface would use, or None if there is none."""
    try:
        return underlay_address(replace(config, host=replace(config.host, interface=interface)))
    except HostError:
        return None
