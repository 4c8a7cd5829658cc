# SPDX-License-Identifier: BSD-2-Clause
"""Lists the POP's own addresses, the only ones that the archive of `support` shows.

Any other address may be a client's. So an address that is missing here is hidden, and a new file or
field in the archive cannot reveal a client.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from ipaddress import ip_interface
from typing import Final

from pyxdp_gossip.cli.doctor.anonymize import addresses_in
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.config.member_source import MemberSource
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux.netlink.table_routes import local_routes

# In each of these files, the pattern's group is an address of the POP, or a version number.
OWN_FIELDS: Final = {
    "addresses.txt": re.compile(r"\b(?:link/\w+|brd|permaddr) (\S+)"),
    "routes.txt": re.compile(r"\b(?:via(?: inet6?)?|multicast) (\S+)"),
    "doctor.txt": re.compile(r"(?:others: host \d+ at|kernel: Linux) (\S+)"),
    "versions.json": re.compile(r"(.+)"),
    "-driver.txt": re.compile(r"version: (.+)"),
}
INTERFACE_ADDRESS: Final = re.compile(r"^ +inet6? (\S+)", re.MULTILINE)
NEIGHBOUR: Final = re.compile(r"^(\S+) .*\blladdr (\S+)", re.MULTILINE)


def pop_addresses(config: Config, files: Mapping[str, str]) -> set[str]:
    """Returns the addresses of the VIPs, the groups, the hosts and this host's gateways.

    Args:
        files: The text of each file of the archive, by its name.
    """
    found = (*_configured(config), *_of_this_host(files), *_members(files), *_own_fields(files))
    own = addresses_in(" ".join(map(str, found)))
    neighbours = NEIGHBOUR.findall(files.get("neighbours.txt", ""))
    return own | {mac for address, mac in neighbours if address in own}


def _configured(config: Config) -> Iterator[object]:
    yield from (config.host.address, config.gossip.group, config.gossip.flood_group)
    yield from (service.vip for service in config.services)
    yield from (peer.address for peer in config.peers)
    for version in (4, 6):
        yield from MemberSource(config.gossip, version).poll().addresses


def _of_this_host(files: Mapping[str, str]) -> Iterator[object]:
    """Yields the local addresses, and the first address of each subnet, which its route shows."""
    with suppress(HostError):
        yield from (route.prefix for route in local_routes())
    for text in INTERFACE_ADDRESS.findall(files.get("addresses.txt", "")):
        with suppress(ValueError):
            yield from (text, ip_interface(text).network)


def _members(files: Mapping[str, str]) -> Iterator[str]:
    with suppress(ValueError):  # If no agent runs, the file has an error message.
        status = json.loads(files.get("status.json", ""))
        yield from (host["address"] for host in (status, *status["members"]))


def _own_fields(files: Mapping[str, str]) -> Iterator[str]:
    for name, text in files.items():
        for ending, pattern in OWN_FIELDS.items():
            if name.endswith(ending):
                yield from set(pattern.findall(text))
