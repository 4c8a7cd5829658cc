# SPDX-License-Identifier: BSD-2-Clause
"""Defines the inputs of `policy.py`: the facts of this host, and the reports of its peers."""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum

from pyxdp_gossip.addresses import Address


class ServiceState(IntEnum):
    """The state of one service on one host. The values are those of the gossip's SERVING."""

    REFUSING = 0
    """The check fails and connections are refused, or the host does not have the service."""
    FAILING = 1
    """The check fails, but connections are accepted."""
    NO_LISTENER = 2
    """No server was found, but no check fails. The host therefore keeps its route."""
    SERVING = 3

    @property
    def accepts(self) -> bool:
        """Whether new connections are accepted."""
        return self in (ServiceState.FAILING, ServiceState.SERVING)


@dataclass(frozen=True, slots=True)
class CheckResult:
    """The state of a service's health check.

    Attributes:
        has_passed: Whether the last check passed, or None before the first one.
        is_up: The result after `rise`, `fall` and the hold-down, or None until enough checks agree.
        failure: Why the service is not up, or "".
        is_refused: Whether the connection of the last check was refused.
    """

    has_passed: bool | None = None
    is_up: bool | None = None
    failure: str = "the health checks have just started"
    is_refused: bool = False

    @property
    def is_down(self) -> bool:
        """Whether enough checks have failed for the service to count as down."""
        return self.is_up is False


@dataclass(frozen=True, slots=True)
class ServiceFacts:
    """One service of this host.

    Attributes:
        slot: The service's slot, or None if a program only announces it (`Node.change_announce`).
        accepts: False if new connections are known to be refused.
        check: The state of its health check, or None if it has none.
        lacks_vip: Whether the kernel appears to have no way to deliver the VIP's packets.
    """

    slot: int | None
    vip: Address
    accepts: bool
    check: CheckResult | None = None
    lacks_vip: bool = False

    def state(self, *, is_failing: bool) -> ServiceState:
        """Returns the service's state, given whether its check counts as failing."""
        if is_failing:
            return ServiceState.FAILING if self.accepts else ServiceState.REFUSING
        return ServiceState.SERVING if self.accepts else ServiceState.NO_LISTENER

    @property
    def has_failed(self) -> bool:
        """Whether the last check failed."""
        return self.check is not None and self.check.has_passed is False

    @property
    def is_down(self) -> bool:
        """Whether enough checks have failed for the service to count as down."""
        return self.check is not None and self.check.is_down


@dataclass(frozen=True, slots=True)
class Facts:
    """The state of this host.

    Attributes:
        if_all_fail: That key of [announce], or None without the table. The checks then affect
            neither a route nor the ready file.
        is_synced: Whether the join has ended.
        waits_for: Why a synced host must not be announced yet, such as missing peers, or "".
        missing: Describes a resource that the host has lost, such as its address, or is "".
        wants_drain: Whether a drain was requested, and is neither granted nor refused yet.
        is_stopping: Whether the agent is about to exit, and removes its ready file or its routes.
    """

    host: int
    services: tuple[ServiceFacts, ...] = ()
    if_all_fail: str | None = None
    is_synced: bool = False
    waits_for: str = ""
    missing: str = ""
    is_draining: bool = False
    wants_drain: bool = False
    is_stopping: bool = False


@dataclass(frozen=True, slots=True)
class ServingFacts:
    """The part of a host's state on which its peers may rely.

    Attributes:
        states: One `ServiceState` for each slot.
        is_available: Whether the host has joined the POP, and is able to announce itself.
        is_ready: Whether the host is ready, which a single failed check does not change.
    """

    states: bytes = b""
    is_available: bool = False
    is_ready: bool = False
    is_draining: bool = False
    wants_drain: bool = False

    def state(self, slot: int | None) -> ServiceState:
        """Returns the state of the service in one of the local slots."""
        if slot is None:
            return ServiceState.SERVING if self.is_ready else ServiceState.REFUSING
        return ServiceState(self.states[slot] if slot < len(self.states) else 0)


@dataclass(frozen=True, slots=True)
class Peer:
    """Another host that is neither dead nor has left.

    Attributes:
        report: Its last report, or None if none has arrived.
        is_running: Whether it gossips and checks its proxy. If not, its report may be out of date.
        is_current: False until the peer has replied to this host's pending request for a drain.
        is_awaited: Whether it has been silent or without a report for less than a restart takes.
    """

    host: int
    report: ServingFacts | None
    is_running: bool = True
    is_current: bool = True
    is_awaited: bool = False
