# SPDX-License-Identifier: BSD-2-Clause
"""Refuses a port that the server uses, or that has a setting which could not be restored."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from bench.harness.world import inside
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.netlink import messages
from pyxdp_gossip.linux.netlink.interfaces import RTM_GETLINK
from pyxdp_gossip.linux.netlink.socket import NLM_F_DUMP, NetlinkError, query, query_all
from pyxdp_gossip.linux.netlink.veth_peer import RTM_GETNSID
from pyxdp_gossip.popbox.commands import run
from pyxdp_gossip.popbox.namespaces import NETNS_ROOT

OWN_NAMESPACE: Final = Path("/proc/thread-self/ns/net")


def shown(program: str, *words: str) -> list[dict[str, Any]]:
    """Returns the JSON output of `ip` or `tc`, without the empty objects of filtered entries."""
    output = run(" ".join((program, *words)), [program, "-j", *words])
    return [entry for entry in json.loads(output or "[]") if entry]


def check(first: str, second: str) -> tuple[str, str]:
    """Returns the ports' primary names.

    Raises:
        HostError: A port does not exist, or must not be used. The message has the reason.
    """
    names = netlink.link(first).name, netlink.link(second).name
    if names[0] == names[1]:
        raise HostError(f"{names[0]} is named twice: name two ports that are cabled together")
    for name in names:
        if reason := next(_reasons(name), None):
            raise HostError(f"{name} {reason}: use two spare ports")
    return names


def _reasons(name: str) -> Iterator[str]:
    (link,) = shown("ip", "-d", "link", "show", "dev", name)
    if link["link_type"] != "ether":
        yield "is no Ethernet port"
    if "master" in link:
        yield f"has the master {link['master']}"
    if link.get("vfinfo_list"):  # They would lose their link when the port goes down.
        yield "has virtual functions"
    if "xdp" in link:
        yield "has an XDP program"
    for address in shown("ip", "addr", "show", "dev", name)[0]["addr_info"]:
        if address["scope"] != "link":
            yield f"has the {address['scope']} address {address['local']}"
    for upper in _upper_devices(link["ifindex"]):
        yield f"has the upper device {upper}"
    # A port with only a link-local address may be an uplink, as with unnumbered BGP.
    for family in ("-4", "-6"):
        for route in shown("ip", family, "route", "show", "table", "all"):
            devices = [hop.get("dev") for hop in route.get("nexthops", [route])]
            if name in devices and route.get("protocol") != "kernel":
                yield f"has a route to {route['dst']}"
    # The kernel discards the rest when a port changes its namespace.
    for neighbour in shown("ip", "neigh", "show", "nud", "permanent", "dev", name):
        yield f"has the permanent neighbour {neighbour['dst']}"
    for qdisc in shown("tc", "qdisc", "show", "dev", name):
        if qdisc["handle"] != "0:":  # Only the kernel's default qdiscs have no handle.
            yield f"has the qdisc {qdisc['kind']}"


def _upper_devices(index: int) -> list[str]:
    """Returns the devices on top of a port, such as a VLAN, or the macvlan of a container."""
    found = _devices_on(index, None)
    with OWN_NAMESPACE.open("rb") as home:
        for path in _other_namespaces():
            # The namespace may have ended, or may be out of this process's reach.
            with suppress(OSError, NetlinkError), inside(str(path)):
                found += [f"{name} in {path}" for name in _devices_on(index, home.fileno())]
    return found


def _other_namespaces() -> list[Path]:
    by_inode = {}
    for path in (*Path("/proc").glob("[0-9]*"), *NETNS_ROOT.glob("*")):
        file = path if path.parent == NETNS_ROOT else path / "ns" / "net"
        with suppress(OSError):
            by_inode[os.stat(file).st_ino] = file
    by_inode.pop(OWN_NAMESPACE.stat().st_ino, None)
    return list(by_inode.values())


def _devices_on(index: int, home: int | None) -> list[str]:
    """Returns this namespace's devices whose parent is `index` in `home`, or here with None."""
    request = messages.build_request(RTM_GETLINK, NLM_F_DUMP, messages.LINK.pack(0, 0, 0, 0, 0), {})
    links = [messages.read(message, messages.LINK) for message in query_all(request)]
    nsid = None
    if home is not None:  # The dump has assigned an id to each namespace that has a parent.
        wanted = {messages.NETNSA_FD: messages.u32(home)}
        reply = query(messages.build_request(RTM_GETNSID, 0, messages.NAMESPACE.pack(0), wanted))
        nsid = messages.read(reply, messages.NAMESPACE)[1][messages.NETNSA_NSID]
    return [
        messages.string(values[messages.IFLA_IFNAME])
        for _, values in links
        if messages.number(values.get(messages.IFLA_LINK)) == index
        and values.get(messages.IFLA_LINK_NETNSID) == nsid
        and _kind(values) != "veth"  # A veth names its peer in the same attribute.
    ]


def _kind(values: dict[int, bytes]) -> str:
    info = messages.nested(values.get(messages.IFLA_LINKINFO))
    return messages.string(info.get(messages.IFLA_INFO_KIND))
