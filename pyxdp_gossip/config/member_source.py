# SPDX-License-Identifier: BSD-2-Clause
"""Resolves the configured members and the members file to the current addresses of other hosts."""

from __future__ import annotations

import os
import socket
from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.config.gossip import GossipConfig
from pyxdp_gossip.config.member_list import MemberList, read_members
from pyxdp_gossip.errors import ConfigError


@dataclass(frozen=True, slots=True)
class ResolvedMembers:
    """The result of one poll: all addresses, and one line for each error.

    Attributes:
        file_error: the error of a members file that exists but cannot be used, or "".
    """

    addresses: tuple[Address, ...] = ()
    errors: tuple[str, ...] = ()
    file_error: str = ""


class MemberSource:
    """Polls the members file and DNS for the addresses of other hosts.

    If the file cannot be read, its previous content stays in use. If a name cannot be resolved, its
    previous addresses stay in use.

    Args:
        gossip: supplies `members`, `member_names` and `members_file`.
        version: the IP version between the hosts, 4 or 6. Other addresses are ignored.
    """

    def __init__(self, gossip: GossipConfig, version: int) -> None:
        self._configured = MemberList(gossip.members, gossip.member_names)
        self._file = gossip.members_file
        self._in_file = MemberList()
        self._text = self._text_error = ""  # The file's last content, and what is wrong with it.
        self._version = version
        self._resolved: dict[str, tuple[Address, ...]] = {}
        self._unresolved: dict[str, str] = {}

    @property
    def is_dynamic(self) -> bool:
        """Whether a later poll may return different addresses."""
        return bool(self._file or self._configured.names)

    def poll(self, *, refresh_names: bool = True) -> ResolvedMembers:
        """Reads the file and resolves the names, which may block until the resolver times out.

        Args:
            refresh_names: whether to resolve all names. With False, only new names are resolved.
        """
        errors: list[str] = []
        file_error = ""
        if self._file and (error := self._load(self._file)):
            errors.append(error)
            file_error = error if os.path.exists(self._file) else ""
        names = dict.fromkeys([*self._configured.names, *self._in_file.names])
        for name in names:
            if refresh_names or name not in self._resolved:
                self._resolve(name)
        errors += [self._unresolved[name] for name in names if name in self._unresolved]
        addresses = [*self._configured.addresses, *self._in_file.addresses]
        for name in names:
            addresses += self._resolved[name]
        of_version = (address for address in addresses if address.version == self._version)
        return ResolvedMembers(tuple(dict.fromkeys(of_version)), tuple(errors), file_error)

    def _load(self, path: Path) -> str:
        """Reads the file, and parses it if its content has changed. Returns its error, or ""."""
        try:
            text = read_members(path)
        except ConfigError as error:
            return str(error)
        if text != self._text:
            self._text, self._text_error = text, ""
            try:
                self._in_file = MemberList.parse(text, path)
            except ConfigError as error:
                self._text_error = str(error)
        return self._text_error

    def _resolve(self, name: str) -> None:
        family = socket.AF_INET if self._version == 4 else socket.AF_INET6
        try:
            answers = socket.getaddrinfo(name, None, family, socket.SOCK_DGRAM)
        except (OSError, UnicodeError) as error:
            self._resolved.setdefault(name, ())
            reason = getattr(error, "strerror", None) or str(error)
            self._unresolved[name] = f"[gossip] members: cannot resolve {name}: {reason}"
        else:
            self._resolved[name] = tuple(ip_address(answer[4][0]) for answer in answers)
            self._unresolved.pop(name, None)
