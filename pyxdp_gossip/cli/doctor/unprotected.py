# SPDX-License-Identifier: BSD-2-Clause
"""Implements the `doctor` check for listeners on a VIP that are no service.

Such a port gets a warning with the lines to add. The check leaves out the same ports as `init`:
those of the host's daemons such as SSH, the agent's and the exporter's own, and UDP sockets that
seem temporary. A port that may belong to another program than the proxy is named too, but as `ok`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping
from ipaddress import ip_network

from pyxdp_gossip.addresses import Address, format_endpoint, packed16
from pyxdp_gossip.cli.doctor.finding import CheckContext, Finding
from pyxdp_gossip.cli.init import find_servers, served_ports, service_lines
from pyxdp_gossip.cli.proxy_ports import Listener, Port, guessed_ports
from pyxdp_gossip.config.summary import LISTED_MAX, collapse
from pyxdp_gossip.errors import abbreviate_list
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.netlink.table_routes import loopback_prefixes


def unprotected(context: CheckContext) -> Iterator[Finding]:
    """Warns of the services that `init` would write for the configured VIPs, and that are missing.

    Other addresses on `lo` are not reported, because nothing shows that they are VIPs.
    """
    if (config := context.config) is None or not config.services:
        return
    vrf = context.link.vrf if context.link else 0
    # A VIP behind NAT is not local, and so does not reach the listeners on the wildcard address.
    local = netlink.local_addresses({service.vip for service in config.services}, vrf)
    vips = collapse([ip_network(vip) for vip in local])
    # The guess about a socket depends on its program's other sockets, so it needs all that `init`
    # would see.
    servers = find_servers(collapse([*vips, *loopback_prefixes()]), config, [])
    configured = {(service.protocol, service.vip, service.port) for service in config.services}
    missing: defaultdict[tuple[str, int], list[Address]] = defaultdict(list)
    for prefix in vips:
        for (protocol, port), parts in served_ports(prefix, list(servers)):
            addresses = (vip for part in parts for vip in part)
            if new := [vip for vip in addresses if (protocol, vip, port) not in configured]:
                missing[protocol, port] += new
    guessed = guessed_ports(servers, has_nat=netlink.has_dnat_rules()) if missing else {}
    for (protocol, port), addresses_of_port in sorted(missing.items()):
        yield _finding(protocol, sorted(addresses_of_port, key=packed16), port, guessed)


def _finding(protocol: str, vips: list[Address], port: int, guessed: Mapping[Port, str]) -> Finding:
    endpoints = abbreviate_list([format_endpoint(vip, port) for vip in vips], LISTED_MAX)
    text = f"{protocol} {endpoints} has a listener, but is no service"
    listeners: list[Listener] = [(protocol, vip, port) for vip in vips]
    lines = service_lines(collapse([ip_network(vip) for vip in vips]), listeners, guessed, [])
    table = " ".join(f"`{line}`" for line in lines if line and not line.startswith("#"))
    remedy = f"if clients use it, add these lines on every host, and reload: {table}"
    if program := guessed.get((protocol, port)):  # An example is the kubelet.
        text += f" (it belongs to {program}, which may not be your proxy)"
        return Finding("unprotected", "ok", text, remedy)
    return Finding("unprotected", "warning", text, remedy)
