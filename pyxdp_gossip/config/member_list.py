# SPDX-License-Identifier: BSD-2-Clause
"""Parses the addresses and names of other hosts, from the configuration or from a members file."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path
from typing import Final, Self

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.config.text_file import read_text
from pyxdp_gossip.config.value_types import explain_address, without_brackets
from pyxdp_gossip.errors import ConfigError

MEMBERS_MAX: Final = 256
"""The maximum length of a member list.

The length is limited because unicast gossip sends each datagram once per member.
"""

NAME_MAX: Final = 253  # The longest host name (RFC 1035 section 2.3.4). No address is longer.

_LABEL = r"[A-Za-z0-9_]([A-Za-z0-9_-]{0,61}[A-Za-z0-9_])?"
# The last label must have a letter, or "10.8.0.300" would count as a name (RFC 1123 section 2.1).
_NAME = re.compile(rf"({_LABEL}\.)*(?=[0-9-]*[A-Za-z_]){_LABEL}\.?")


def is_name(text: str) -> bool:
    """Returns whether the text is a valid host name. An IP address is not a name."""
    return len(text) <= NAME_MAX and _NAME.fullmatch(text) is not None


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
        members: dict[Address | str, None] = {}
        for entry in entries:
            members[_member(entry)] = None
            if len(members) > MEMBERS_MAX:
                raise ValueError(
                    f"more hosts are listed than the limit of {MEMBERS_MAX}; list only some, "
                    "because the other hosts are discovered through them"
                )
        addresses = tuple(member for member in members if not isinstance(member, str))
        return cls(addresses, tuple(member for member in members if isinstance(member, str)))

    @classmethod
    def load(cls, path: Path) -> Self:
        """Reads and parses a members file. Raises ConfigError, like `read_members` and `parse`."""
        return cls.parse(read_members(path), path)

    @classmethod
    def parse(cls, text: str, path: Path) -> Self:
        """Parses a file with one address or name per line, in which `#` starts a comment.

        Raises:
            ConfigError: a line is wrong, or exceeds the limit. The message names the line.
        """
        number = 0

        def entries() -> Iterator[str]:
            nonlocal number
            for line in text.splitlines():
                number += 1
                if entry := line.partition("#")[0].strip():
                    yield entry

        try:
            return cls.of(entries())
        except ValueError as error:
            raise ConfigError(f"{path}:{number}: {error}") from None


def read_members(path: Path) -> str:
    """Returns the text of a members file, or raises ConfigError."""
    try:
        return read_text(path)
    except ConfigError as error:
        raise ConfigError(f"[gossip] members_file {error}") from None


def _member(entry: str) -> Address | str:
    """Returns an entry's address or normalized name. Raises ValueError if it is neither."""
    if len(entry) > NAME_MAX:
        raise ValueError(
            f"an entry has {len(entry):,} characters, expected an IP address or a host name of at "
            f"most {NAME_MAX}"
        )
    if (address := _address(entry)) is not None:
        return address
    if is_name(entry):
        return entry.rstrip(".").lower()
    explain_address(entry)
    hint = "; list each host's address without a prefix length" if "/" in entry else ""
    raise ValueError(f"{entry!r} is not an IP address or a host name{hint}")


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
