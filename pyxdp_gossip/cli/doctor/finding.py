# SPDX-License-Identifier: BSD-2-Clause
"""Defines the input and the result of a `doctor` check."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Final, Literal

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.agent.problems import Fault
from pyxdp_gossip.capabilities.report import Features
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.config.member_source import ResolvedMembers
from pyxdp_gossip.linux.netlink import Link

State = Literal["ok", "warning", "problem"]


@dataclass(frozen=True, slots=True)
class Finding:
    """One result of a check, which `doctor` prints as one line.

    Attributes:
        check: The name of the check.
        state: "ok", "warning" or "problem".
        text: A description of the result.
        remedy: The action that the operator should take, or "".
    """

    check: str
    state: State
    text: str
    remedy: str = ""

    @classmethod
    def of(cls, check: str, state: State, fault: Fault) -> Finding:
        """Returns the finding for a fault that the agent reports in the same words."""
        return cls(check, state, fault.text, fault.remedy)

    def __str__(self) -> str:
        return f"{self.state:<8} {self.check}: {self.text}" + (
            f"; {self.remedy}" if self.remedy else ""
        )


NO_MEMBERS: Final = ResolvedMembers()


@dataclass(frozen=True, slots=True)
class CheckContext:
    """The facts about this host that all checks receive.

    Attributes:
        config: The configuration, or None if no file was given.
        key_problem: The error of the key file, if the rest of the configuration is valid.
        interface: The name of the interface to check, or "".
        link: The interface itself, or None if it does not exist.
        address: This host's underlay address, if it is known.
        capabilities: The numbers of this process's effective capabilities.
        other_interfaces: The names of this host's additional interfaces.
        members: The other hosts' addresses, from the configured addresses, names and members file.
        group_conflict: The reason why the agent refuses the multicast group on this host, or None.
    """

    config: Config | None
    key_problem: str
    path: Path | None
    interface: str
    link: Link | None
    address: Address | None
    features: Features
    capabilities: frozenset[int]
    other_interfaces: tuple[str, ...] = ()
    members: ResolvedMembers = NO_MEMBERS
    group_conflict: Fault | None = None
