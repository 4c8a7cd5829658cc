# SPDX-License-Identifier: BSD-2-Clause
"""Derives the names and addresses in a box from the process id and a host's or client's number.

Everything that a box creates has the id of the creating process in its name, so that leftovers can
be recognised after a crash. All boxes use the same addresses, because namespaces isolate the boxes
from each other. Fixed MAC addresses also allow static neighbour entries.
"""

import re
from dataclasses import dataclass

HOSTS_MAX = 64
"""The most hosts in a box. The addressing allows more, but on one machine more hosts would not test
anything new."""
CLIENTS_MAX = 8

VIP4 = "198.51.100.1"
VIP6 = "2001:db8:100::1"
VIP_PORT = 80
BACKEND_PORT = 8080
"""The loopback port on which nginx listens when HAProxy serves the VIP."""

BRIDGE = "pop"
POP_MTU = 1500
"""The default MTU inside the POP. As on most networks, it has no room for the outer headers."""
CLIENT_MTU = 1500

ROUTER4 = "10.8.0.1"
ROUTER6 = "fd08::1"
ROUTER_MAC = "02:00:0a:08:00:01"

CLIENT_GATEWAY4 = "203.0.113.1"
CLIENT_GATEWAY6 = "2001:db8:200::1"

NETNS_PATTERN = re.compile(r"^xg(\d+)-(?:rt|h\d+|c\d+)$")
BOX_PATTERN = re.compile(r"^box-(\d+)$")


@dataclass(frozen=True, slots=True)
class Address:
    """The MAC, IPv4 and IPv6 addresses of a host or a client."""

    mac: str
    ipv4: str
    ipv6: str


def router_namespace(pid: int) -> str:
    return f"xg{pid}-rt"


def host_namespace(pid: int, host: int) -> str:
    return f"xg{pid}-h{host}"


def client_namespace(pid: int, client: int) -> str:
    return f"xg{pid}-c{client}"


def host_port(host: int) -> str:
    """Returns the name of a host's bridge port, in the router's namespace."""
    return f"h{host}"


def client_port(client: int) -> str:
    """Returns the name of the router's interface on the link to a client."""
    return f"c{client}"


def host_address(host: int) -> Address:
    """Returns the underlay addresses of a host. Host ids start at 1."""
    number = 10 + host
    return Address(f"02:00:0a:08:00:{number:02x}", f"10.8.0.{number}", f"fd08::{number}")


def client_address(client: int) -> Address:
    """Returns the addresses of a client namespace. Client ids start at 1."""
    number = 10 + client
    return Address(f"02:00:cb:00:71:{number:02x}", f"203.0.113.{number}", f"2001:db8:200::{number}")


def client_gateway_mac(client: int) -> str:
    return f"02:00:cb:00:72:{10 + client:02x}"
