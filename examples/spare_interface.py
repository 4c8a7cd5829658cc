# SPDX-License-Identifier: BSD-2-Clause
"""Keeps the examples whose socket has no filter from cutting the host off, SSH included."""

import json
import subprocess
import sys
from typing import Any


def ip(words: str) -> list[dict[str, Any]]:
    return list(json.loads(subprocess.check_output(["ip", "-json", *words.split()]) or "[]"))


def require_spare(name: str) -> None:
    """Exits if the interface has a global address, a master, an upper device or a gateway."""
    links, routes = ip("-details address"), ip("route show table all")
    hops = [hop for route in routes for hop in route.get("nexthops", [route])]
    used = {hop.get("dev") for hop in hops if "gateway" in hop or "via" in hop}
    for link in links:
        if "master" in link or any(one["scope"] == "global" for one in link["addr_info"]):
            used.add(link["ifname"])
        if link.get("linkinfo", {}).get("info_kind") != "veth":  # A veth's link is its peer.
            used.add(link.get("link"))
    if name in used or any(
        name in one.get("altnames", ()) for one in links if one["ifname"] in used
    ):
        sys.exit(
            f"the host uses {name}, and this program would take its packets away; name a spare "
            "interface, such as the veth in docs/python-frames.md"
        )
