# SPDX-License-Identifier: BSD-2-Clause
"""Keeps the examples that take over an interface from cutting the host off, SSH included.

The check sees only this network namespace. It misses a container's macvlan on the interface.
"""

import json
import subprocess
import sys
from typing import Any

# The kernel gives these routes to every interface that is up, so they show no use.
AUTOMATIC_ROUTES = ("fe80:", "ff00:")


def ip(words: str) -> list[dict[str, Any]]:
    """Runs the command `ip`, and returns the objects that it lists."""
    output = subprocess.check_output(["ip", "-json", *words.split()])
    return list(json.loads(output or "[]"))


def used_interfaces(links: list[dict[str, Any]]) -> set[str | None]:
    """Returns the interfaces with an address, a master, an upper device, a route or a neighbour."""
    used = set()
    for link in links:
        addresses = [address["local"] for address in link["addr_info"]]
        if "master" in link or any(not address.startswith("fe80:") for address in addresses):
            used.add(link["ifname"])
        # The link of a VLAN or a macvlan is the device below it, but that of a veth is its peer.
        if link.get("linkinfo", {}).get("info_kind") != "veth":
            used.add(link.get("link"))
    for route in ip("route show table all"):
        if not route["dst"].startswith(AUTOMATIC_ROUTES):
            used.update(hop.get("dev") for hop in route.get("nexthops", [route]))
    # A neighbour also reveals a login through the link-local address.
    used.update(neighbour["dev"] for neighbour in ip("neighbour show"))
    return used


def require_spare(name: str) -> None:
    """Exits if the host uses the interface, which may be given by an alternative name."""
    links = ip("-details address")
    used = used_interfaces(links)
    for link in links:
        if link["ifname"] in used and name in (link["ifname"], *link.get("altnames", ())):
            sys.exit(
                f"the host uses {name}, and this program could cut it off there; name a spare "
                "interface, such as the veth in docs/library/python-frames.md"
            )
