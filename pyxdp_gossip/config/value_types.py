# SPDX-License-Identifier: BSD-2-Clause
"""Defines the valid values of configuration keys, and converts them to Python objects."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass
from ipaddress import ip_network
from pathlib import Path
from typing import Any, Final, Generic, Literal, TypeVar

from pyxdp_gossip.forward.encapsulation import mac_of
from pyxdp_gossip.session import PORT_MAX, Address, Prefix, address_of, parse_endpoint

Value = TypeVar("Value", covariant=True)
# Matches an interface name. The length limit is ALTIFNAMSIZ - 1, so that an interface's alternative
# names are accepted too.
INTERFACE_NAME: Final = re.compile(r"[^\s/:]{1,127}")


@dataclass(frozen=True, slots=True)
class ValueType(Generic[Value]):
    """The valid values of a key.

    Attributes:
        allowed: the description of the valid values in error messages.
        read: converts a value from `tomllib`, and raises ValueError if the value is invalid.
    """

    allowed: str
    read: Callable[[Any], Value]


def require(is_valid: bool) -> None:
    """Raises ValueError unless the value is valid."""
    if not is_valid:
        raise ValueError


def integer(low: int, high: int) -> ValueType[int]:
    """Returns the type of an integer in low..high."""

    def read(value: int) -> int:
        require(isinstance(value, int) and not isinstance(value, bool) and low <= value <= high)
        return value

    return ValueType(f"a whole number of {low}..{high}", read)


def integer_or_auto(low: int, high: int) -> ValueType[int | Literal["auto"]]:
    """Returns the type of a value that is an integer in low..high or "auto"."""
    number = integer(low, high)
    return ValueType(
        f'{number.allowed}, or "auto"',
        lambda value: "auto" if value == "auto" else number.read(value),
    )


def integers(low: int, high: int, max_len: int) -> ValueType[tuple[int, ...]]:
    """Returns the type of a list of 1 to `max_len` integers in low..high."""
    number = integer(low, high)

    def read(value: list[int]) -> tuple[int, ...]:
        require(isinstance(value, list) and 1 <= len(value) <= max_len)
        return tuple(map(number.read, value))

    return ValueType(f"a list of 1 to {max_len} whole numbers of {low}..{high}", read)


def choice(*words: str) -> ValueType[Any]:
    """Returns the type of a value that must be one of `words`, in upper or lower case.

    The result is typed as Any, so mypy takes the allowed words from the field's own annotation.
    """

    def read(value: str) -> str:
        require(isinstance(value, str) and value.lower() in words)
        return value.lower()

    return ValueType(" or ".join(f'"{word}"' for word in words), read)


def one_or_list(item: ValueType[Value]) -> ValueType[tuple[Value, ...]]:
    """Returns the type of a single item, or of a list of one or more items."""

    def read(value: object) -> tuple[Value, ...]:
        items = value if isinstance(value, list) else [value]
        require(bool(items))
        return tuple(map(item.read, items))

    return ValueType(f"{item.allowed}, or a list of them", read)


def texts(allowed: str) -> ValueType[list[str]]:
    """Returns the type of a list of strings."""

    def read(value: list[str]) -> list[str]:
        require(isinstance(value, list) and all(isinstance(one, str) for one in value))
        return value

    return ValueType(allowed, read)


def _flag(value: bool) -> bool:
    require(isinstance(value, bool))
    return value


def _text(value: str) -> str:
    require(isinstance(value, str) and bool(value) and "\0" not in value)
    return value


def _interface(value: str) -> str:
    require(isinstance(value, str) and bool(INTERFACE_NAME.fullmatch(value)))
    require(value not in (".", ".."))
    return value


def _interfaces(value: list[str]) -> tuple[str, ...]:
    require(isinstance(value, list) and bool(value))
    names = tuple(map(_interface, value))
    require(len(set(names)) == len(names))
    return names


def _address(value: str) -> Address:
    require(isinstance(value, str) and "%" not in value)
    return address_of(value)


def _prefix(value: object) -> Prefix:
    if isinstance(value, str) and "/" in value and "%" not in value:
        return ip_network(value)
    return ip_network(ADDRESS.read(value))


def _endpoint(value: str) -> tuple[Address, int]:
    require(isinstance(value, str))
    return parse_endpoint(value)


def _mac(value: str) -> bytes:
    require(isinstance(value, str))
    return mac_of(value)


FLAG: Final = ValueType("true or false", _flag)
TEXT: Final = ValueType("a text", _text)
PATH: Final = ValueType("a text", lambda value: Path(_text(value)))
PORT: Final = integer(1, PORT_MAX)
INTERFACE: Final = ValueType('a network device, like "eth0"', _interface)
INTERFACES: Final = ValueType(
    'a list of network devices, like ["eth0", "eth1"], each once', _interfaces
)
ADDRESS: Final = ValueType("an IPv4 or IPv6 address", _address)
PREFIXES: Final = one_or_list(
    ValueType('an IPv4 or IPv6 address, a prefix like "198.51.100.0/24"', _prefix)
)
ENDPOINT: Final = ValueType("ADDRESS:PORT, an IPv6 address in [brackets], port 1..65535", _endpoint)
MAC: Final = ValueType("a MAC address like 02:00:00:00:00:01", _mac)
