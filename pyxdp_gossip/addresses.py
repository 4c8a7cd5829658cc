# SPDX-License-Identifier: BSD-2-Clause
"""Parses, formats and packs IP addresses and endpoints."""

from __future__ import annotations

import re
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address
from numbers import Integral

Address = IPv4Address | IPv6Address
Prefix = IPv4Network | IPv6Network
Endpoint = str | tuple[str, int] | tuple[str, int, int, int]
"""A text of the form ADDRESS:PORT, or an address tuple of Python's `socket` module."""

MAPPED_PREFIX = bytes(10) + b"\xff\xff"  # It begins each IPv4-mapped address.
MAPPED_WITH_PORT = re.compile(r"::ffff:[\d.]+:\d+", re.IGNORECASE | re.ASCII)
"""Matches the form in which HAProxy logs an IPv4 client of a dual-stack listener."""
PORT_MAX = 65535  # Ports have 16 bits (RFC 9293 section 3.1, RFC 768).


def address_of(value: Address | str) -> Address:
    """Parses and normalizes an IP address, so that each client has exactly one representation.

    Args:
        value: an address, or its text. An IPv4-mapped address (`::ffff:203.0.113.9`, as dual-stack
            sockets report IPv4 clients) becomes the IPv4 address, and an IPv6 zone (`%eth0`) is
            removed.

    Raises:
        ValueError: the value is not an IP address.
    """
    if isinstance(value, IPv4Address):
        return value
    if isinstance(value, str):
        try:
            value = ip_address(value)
        except ValueError:
            raise ValueError(f"{value!r}: expected an IPv4 or IPv6 address") from None
    elif not isinstance(value, IPv6Address):  # ip_address() would also accept an integer.
        raise ValueError(f"{value!r}: expected an IPv4 or IPv6 address")
    return unpacked16(packed16(value))


def parse_endpoint(endpoint: Endpoint, min_port: int = 1) -> tuple[Address, int]:
    """Parses `203.0.113.9:443`, `[2001:db8::9]:443`, or a socket's address tuple.

    Args:
        endpoint: a text, or an address as `getpeername()` and `recvfrom()` return it.
        min_port: the lowest valid port. Pass 0 for a client, because a client that expects no reply
            may send from port 0 (RFC 768).

    Returns:
        The address, and the port in `min_port`..65535.

    Raises:
        ValueError: the endpoint is not an address with a port. The message shows the expected form.

    Source: RFC 3986 section 3.2.2 (brackets around an IPv6 address).
    """
    if isinstance(endpoint, tuple) and len(endpoint) in (2, 4):  # AF_INET or AF_INET6
        return address_of(endpoint[0]), port_of(endpoint[1], endpoint, min_port)
    if not isinstance(endpoint, str):
        raise ValueError(
            f"{endpoint!r}: expected ADDRESS:PORT as a string, or an (address, port) tuple"
        )
    host, colon, port_text = endpoint.rpartition(":")
    bracketed = host.startswith("[") and host.endswith("]")
    try:
        address = ip_address(host[1:-1] if bracketed else host)
    except ValueError:
        address = None
    if not colon or address is None or bracketed != (address.version == 6):
        raise ValueError(f"{endpoint!r}: expected ADDRESS:PORT, with an IPv6 address in [brackets]")
    digits = port_text.isascii() and port_text.isdigit() and len(port_text) <= 5
    return address_of(address), port_of(int(port_text) if digits else -1, endpoint, min_port)


def parse_client(client: Address | Endpoint, port: int | None = None) -> tuple[Address, int | None]:
    """Parses a client with an optional port: `203.0.113.9` or `203.0.113.9:51000`.

    Args:
        client: an address, a text, or a socket's address tuple. In a text with a port, an IPv6
            address must be in [brackets].
        port: the client's port, if `client` has none. None stands for any port.

    Raises:
        ValueError: `client` has none of these forms, or its port differs from `port`.
    """
    address = _lone_address(client) if isinstance(client, str) else client
    if isinstance(address, IPv4Address | IPv6Address):
        return address_of(address), None if port is None else port_of(port, port)
    found, own_port = parse_endpoint(address)
    if port not in (None, own_port):
        raise ValueError(f"two different ports were given, {own_port} and {port}: give only one")
    return found, own_port


def _lone_address(text: str) -> Address | str:
    """Parses an address without a port. If the text has a port, it is returned as text."""
    if MAPPED_WITH_PORT.fullmatch(text):
        return text[len("::ffff:") :]
    is_bracketed = text.startswith("[") and text.endswith("]")
    try:
        return ip_address(text[1:-1] if is_bracketed else text)
    except ValueError:
        if text.startswith("[") or text.count(":") == 1:
            return text
    raise ValueError(f"{text!r}: expected IP or IP:PORT, or [IP]:PORT for IPv6")


def port_of(port: object, source: object, min_port: int = 1) -> int:
    """Returns a valid port as an `int`, or raises a ValueError that quotes `source`."""
    if not isinstance(port, int) and isinstance(port, Integral):  # NumPy's integers are no `int`.
        port = int(port)
    if not isinstance(port, int) or not min_port <= port <= PORT_MAX:
        raise ValueError(f"{source!r}: the port must be {min_port}..{PORT_MAX}")
    return port


# The results are cached because `status` and `stats` list up to thousands of VIPs.
@lru_cache(maxsize=4096)
def format_address(address: Address) -> str:
    """Returns `str(address)`."""
    return str(address)


def format_endpoint(address: Address, port: int) -> str:
    """Formats an endpoint in the form that `parse_endpoint` parses."""
    text = format_address(address)
    return f"[{text}]:{port}" if address.version == 6 else f"{text}:{port}"


@lru_cache(maxsize=4096)
def packed16(address: Address) -> bytes:
    """Packs an address into 16 bytes, an IPv4 address as IPv4-mapped (RFC 4291 section 2.5.5.2)."""
    if isinstance(address, IPv4Address):
        return MAPPED_PREFIX + address.packed
    return address.packed


# The results are cached because every heartbeat carries its sender's address.
@lru_cache(maxsize=4096)
def unpacked16(data: bytes) -> Address:
    """Unpacks the 16 bytes that `packed16` returns."""
    address = IPv6Address(data)
    return address.ipv4_mapped or address
