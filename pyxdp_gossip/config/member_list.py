# SPDX-License-Identifier: BSD-2-Clause
"""Parses the addresses and names of other hosts, from the configuration or from a members file."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path
from typing import Final, Self

from pyxdp_gossip.config.text_file import read_text
from pyxdp_gossip.config.value_types import explain_address, without_brackets
from pyxdp_gossip.errors import ConfigError
from pyxdp_gossip.session import Address

MEMBERS_MAX: Final = 256
"""The maximum length of a member list.

The length is limited because unicast gossip sends each datagram once per member.
"""

_LABEL = r"[A-Za-z0-9_]([A-Za-z0-9_-]{0,61}[A-Za-z0-9_])?"
# The last label must have a letter, or "10.8.0.300" would count as a name (RFC 1123 section 2.1).
_NAME = re.compile(rf"({_LABEL}\.)*(?=[0-9-]*[A-Za-z_]){_LABEL}\.?")


def is_name(text: str) -> bool:
    """Returns whether the text is a valid host name. An IP address is not a name."""
    return _NAME.fullmatch(text) is not None and len(text) <= 253


@dataclass(frozen=True, slots=True)
class MemberList:
    """The addresses and names of other hosts, in their listed order and without duplicates."""

    addresses: tuple[Address, ...] = ()
    names: tuple[str, ...] = ()

    @classmethod
    def of(cls, entries: Iterable[str]) -> Self:
        """Sorts the entries into addresses and names, and drops duplicates.

        Raises:
            ValueError: an entry is invalid, or there are too many. The message gives the reason.
        """
        addresses: dict[Address, None] = {}
        names: dict[str, None] = {}
        for entry in entries:
            address = _address(entry)
            if address is not None:
                addresses[address] = None
            elif is_name(entry):
                names[entry.rstrip(".").lower()] = None
            else:
                explain_address(entry)
                hint = "; list each host's address without a prefix length" if "/" in entry else ""
                raise ValueError(f"{entry!r} is not an IP address or a host name{hint}")
        if (count := len(addresses) + len(names)) > MEMBERS_MAX:
            raise ValueError(
                f"{count} hosts are listed, but the limit is {MEMBERS_MAX}; list only some, "
                "because the other hosts are discovered through them"
            )
        return cls(tuple(addresses), tuple(names))

    @classmethod
    def load(cls, path: Path) -> Self:
        """Reads a file with one address or name per line, in which `#` starts a comment.

        Raises:
            ConfigError: the file cannot be read, or a line is wrong. The message names the line.
        """
        try:
            lines = read_text(path).splitlines()
        except ConfigError as error:
            raise ConfigError(f"[gossip] members_file {error}") from None
        entries: dict[str, None] = {}
        for number, line in enumerate(lines, 1):
            entry = line.partition("#")[0].strip()
            try:
                cls.of([entry] if entry else [])
            except ValueError as error:
                raise ConfigError(f"{path}:{number}: {error}") from None
            if entry:
                entries[entry] = None
        try:
            return cls.of(entries)
        except ValueError as error:
            raise ConfigError(f"{path}: {error}") from None


def _address(entry: str) -> Address | None:
    """Parses a unicast address. Returns None for an entry that is no address, such as a name.

    Raises:
        ValueError: the address is multicast or unspecified, or has a zone.
    """
    try:
        address = ip_address(without_brackets(entry))
    except ValueError:
        return None
    if address.is_multicast or address.is_unspecified or "%" in entry:
        raise ValueError(f"{entry!r} is not allowed; use a host's unicast address, without a %zone")
    return address
