# SPDX-License-Identifier: BSD-2-Clause
"""Implements `init`, which inspects this host and writes a configuration for the whole POP."""

from __future__ import annotations

import json
import os
from collections import defaultdict
from collections.abc import Iterator, Sequence
from ipaddress import collapse_addresses, ip_network
from pathlib import Path
from typing import Any, Final

import click

from pyxdp_gossip import netlink
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.config.gossip import DEFAULT_GROUPS, DEFAULT_PORT
from pyxdp_gossip.config.key_file import generate_key_line
from pyxdp_gossip.config.service import SERVICES_MAX
from pyxdp_gossip.config.summary import format_prefix, summarize
from pyxdp_gossip.errors import ConfigError, HostError
from pyxdp_gossip.forward.templates import CLIENT_MTU
from pyxdp_gossip.netlink.listeners import listener_devices
from pyxdp_gossip.netlink.routes import default_interface
from pyxdp_gossip.netlink.table_routes import loopback_prefixes
from pyxdp_gossip.session import Address, Prefix, format_endpoint

FOLDER: Final = Path("/etc/pyxdp-gossip")
CONFIG_NAME, KEY_NAME = "pop.toml", "gossip.key"
HOST_PORTS: Final = frozenset(
    (22, 68, 111, 123, 161, 179, 323, 546, 3784, 3785, 4784, 5353, 5355, 9100, DEFAULT_PORT)
)
"""The ports of the host's own daemons, whose listeners `init` does not treat as services.

The daemons are SSH, DHCP, rpcbind, NTP, SNMP, BGP, BFD, mDNS, LLMNR, the node exporter and the
gossip.
"""
# UDP sockets on these ports are not treated as services, because they are usually clients.
EPHEMERAL_PORTS: Final = range(32768, 65536)
EXAMPLE_SERVICE: Final = (
    "#[[service]]",
    '#vip = "198.51.100.1"',
    "#port = 443",
    '#protocol = "tcp"',
)

Listener = tuple[str, Address, int]
"""A listening socket's protocol, address and port."""


@click.command()
@click.option(
    "--folder",
    type=click.Path(path_type=Path),
    default=FOLDER,
    show_default=True,
    help=f"Where to write {CONFIG_NAME} and {KEY_NAME}.",
)
def init_command(folder: Path) -> None:
    """Run it on one host while the proxy is running. The addresses on `lo` become the VIPs, and
    their listeners become the services. An existing key is kept, and no file is overwritten.
    """
    path, key_path = folder / CONFIG_NAME, folder / KEY_NAME
    if os.path.lexists(path):
        raise ConfigError(f"{path} exists, and is left as it is: edit it, or name another --folder")
    version = 6 if default_interface(6) and not default_interface(4) else 4
    interface = default_interface(version)
    listeners = [(name, *one) for name in ("tcp", "udp") for one in listener_devices(name)]
    notes: list[str] = []
    lines = [
        "# This file suits every host of the POP. `pyxdp-gossip config example` shows all keys.",
        *_network_lines(interface, version, notes),
        *service_lines(loopback_prefixes(), listeners, notes),
    ]
    try:
        folder.mkdir(parents=True, exist_ok=True)
        if not os.path.lexists(key_path):
            _create(key_path, generate_key_line(os.urandom, 1) + "\n", 0o600)
        _create(path, "\n".join(lines) + "\n", 0o644)
    except OSError as error:
        remedy = "; run as root, or name another --folder" * isinstance(error, PermissionError)
        raise HostError(f"{error.filename or folder}: {error.strerror}{remedy}") from None
    click.echo("\n".join(_instructions(path, key_path, notes)))


def _create(path: Path, text: str, mode: int) -> None:
    """Creates a file that must not exist yet. A failed write leaves no partial file."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
    try:
        with os.fdopen(descriptor, "w") as file:
            file.write(text)
    except OSError:
        path.unlink()
        raise


def _network_lines(interface: str | None, version: int, notes: list[str]) -> Iterator[str]:
    yield from ("", "[gossip]", f'key_file = "{KEY_NAME}"')
    if version == 6:
        yield f'group = "{format_endpoint(DEFAULT_GROUPS[6], DEFAULT_PORT)}"'
    yield from (
        "",
        "[dataplane]",
        "# Other hosts serve new connections while the proxy here cannot. If a load balancer",
        "# checks the VIP, list its addresses in `hand_off_exempt`.",
        "hand_off = true",
    )
    if interface is None:
        notes.append("This host has no default route, so set [host] interface.")
        return
    defaults = Config.from_dict({"gossip": {"insecure": True}})
    mtu, needed = (
        netlink.link(interface).mtu,
        CLIENT_MTU + defaults.dataplane.tunnel.overhead(version),
    )
    if mtu < needed:
        yield f"# Not needed if the MTU between the hosts is {needed} or more."
        yield 'mss = "auto"'
        notes.append(f"{interface} has an MTU of {mtu}, so TCP clients are given a smaller MSS.")


def service_lines(
    prefixes: Sequence[Prefix], listeners: Sequence[Listener], notes: list[str]
) -> list[str]:
    """Returns the [[service]] tables for the listeners on these prefixes.

    Args:
        notes: receives a sentence about each prefix that is left out.
    """
    vips_of: defaultdict[tuple[str, int], list[Any]] = defaultdict(list)
    room = SERVICES_MAX
    for prefix in sorted(prefixes, key=lambda one: one.num_addresses):
        served = dict(_served(prefix, listeners))
        count = sum(one.num_addresses for vips in served.values() for one in vips)
        if count > room:
            notes.append(f"{prefix} is left out: a host has at most {SERVICES_MAX:,} services.")
            continue
        room -= count
        for endpoint, vips in served.items():
            vips_of[endpoint] += vips
    ports_of: defaultdict[tuple[str, str], list[int]] = defaultdict(list)
    for (protocol, port), vips in sorted(vips_of.items()):
        ports_of[protocol, _toml(_collapsed(vips))].append(port)
    protocols_of: defaultdict[tuple[str, str], list[str]] = defaultdict(list)
    for (protocol, vip), ports in ports_of.items():
        protocols_of[vip, _toml(ports)].append(protocol)
    if not protocols_of:
        notes.append("No listener was found for an address on lo, so add the services yourself.")
        return ["", *EXAMPLE_SERVICE]
    return [
        line
        for (vip, port), names in protocols_of.items()
        for line in (
            "",
            "[[service]]",
            f"vip = {vip}",
            f"port = {port}",
            f"protocol = {_toml(names)}",
        )
    ]


def _served(
    prefix: Prefix, listeners: Sequence[Listener]
) -> Iterator[tuple[tuple[str, int], list[Prefix]]]:
    """Yields each protocol and port, with the parts of the prefix that have a listener there."""
    found: defaultdict[tuple[str, int], set[Prefix]] = defaultdict(set)
    for protocol, address, port in listeners:
        if port in HOST_PORTS or (protocol == "udp" and port in EPHEMERAL_PORTS):
            continue
        if address.is_unspecified and address.version >= prefix.version:  # `::` accepts IPv4 too.
            found[protocol, port].add(prefix)
        elif address in prefix:
            found[protocol, port].add(ip_network(address))
    for endpoint, parts in found.items():
        yield endpoint, [prefix] if prefix in parts else list(parts)


def _collapsed(vips: list[Any]) -> list[str]:
    by_version = ([one for one in vips if one.version == version] for version in (4, 6))
    return [format_prefix(one) for some in by_version for one in collapse_addresses(some)]


def _toml(values: Sequence[object]) -> str:
    return json.dumps(values[0] if len(values) == 1 else values)


def _instructions(path: Path, key_path: Path, notes: Sequence[str]) -> Iterator[str]:
    config = Config.load(path)
    yield f"Wrote {path}" + " with these services:" * bool(config.services)
    yield from (f"  {line}" for line in summarize(config.services))
    yield from notes
    yield ""
    yield "1. Check the file. Remove any address that belongs to this host alone."
    yield f"2. Copy {path} and {key_path} to the same place on every host. Keep the key secret."
    yield (
        f"3. Open UDP {config.gossip.port} (gossip) and {config.dataplane.tunnel_port} (tunnel) "
        "between the hosts. Without multicast, set [gossip] members."
    )
    if path.parent == FOLDER:
        yield "4. On every host: systemctl enable --now pyxdp-gossip"
    else:
        yield f"4. On every host: pyxdp-gossip run --config {path}"
