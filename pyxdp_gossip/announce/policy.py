# SPDX-License-Identifier: BSD-2-Clause
"""Chooses the metric of a VIP's route, and gives the reason for it. This module does no I/O."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from typing import Final

from pyxdp_gossip.session import Address

READY: Final = 100
"""The metric of a VIP's route in normal operation."""
DRAINING: Final = 200
"""The metric for graceful shutdown (RFC 8326).

The routing daemon's filter adds the GRACEFUL_SHUTDOWN community to any route whose metric is
above READY.
"""
LAST_RESORT: Final = 300
"""The metric of a VIP that stays announced although its health check fails.

Such a route is the last resort for clients: it exists only while no other host is ready.
"""


class Stage(Enum):
    """The agent's lifecycle stage, independent of the health checks."""

    JOINING = "joining"
    WAITING = "not ready"
    READY = "ready"
    DRAINING = "draining"


@dataclass(frozen=True, slots=True)
class AnnounceInputs:
    """The state of the agent that the policy depends on.

    Attributes:
        others_ready: Whether another host is ready and passes its health checks.
        waits_for: The condition that this host is waiting for while it is not ready.
    """

    stage: Stage = Stage.JOINING
    others_ready: bool = False
    waits_for: str = ""


@dataclass(frozen=True, slots=True)
class CheckResult:
    """The state of a service's health check.

    Attributes:
        has_passed: Whether the last check passed, or None before the first one.
        is_down: Whether enough checks have failed for the service to count as down.
        failure: Why the service is not up, or "".
    """

    has_passed: bool | None = None
    is_down: bool = False
    failure: str = ""


@dataclass(frozen=True, slots=True)
class Announcement:
    """How one VIP is announced.

    Attributes:
        metric: The metric of the VIP's route, or None if the VIP has no route.
        reason: Why the metric is not READY, or "".
        is_failing: Whether the VIP's health check fails.
    """

    vip: Address
    metric: int | None
    reason: str = ""
    is_failing: bool = False


@dataclass(frozen=True, slots=True)
class AnnouncerView:
    """The announcer's result, which the agent reads.

    Attributes:
        announcements: One announcement per VIP, in the order of the services.
        unhealthy_reason: Why a VIP's services are not up, for the first VIP that is unannounced or
            failing.
        is_failing: Whether a VIP's health check fails. Such a VIP is withdrawn, or stays announced
            with the metric LAST_RESORT because no other host is ready to take its clients.
        is_health_unconfirmed: Whether any service is not up, or has failed its last check. One
            failed check sets this flag, whereas `is_failing` needs several.
        route_error: Why the routes could not be installed in the kernel, or "".
        restored: The VIPs whose routes another program deleted most recently.
        restored_at: When those routes were restored, in ns of CLOCK_MONOTONIC.
    """

    announcements: tuple[Announcement, ...] = ()
    unhealthy_reason: str = ""
    is_failing: bool = False
    is_health_unconfirmed: bool = False
    route_error: str = ""
    restored: tuple[Address, ...] = ()
    restored_at: int = 0


def announcement(
    before: Announcement,
    inputs: AnnounceInputs,
    is_up: bool | None,
    failure: str,
    *,
    has_last_resort: bool,
) -> Announcement:
    """Decides how one VIP is announced.

    Args:
        before: The VIP's previous announcement, possibly left by an earlier agent.
        is_up: Whether all services of the VIP are up, or None if that is still unknown.
        failure: The reason why one of the services is not up.
        has_last_resort: Whether a VIP whose health check fails stays announced, with the metric
            LAST_RESORT, while no other host is ready (`[announce] if_all_fail = "stay"`).
    """
    vip, stage = before.vip, inputs.stage
    # While a restarted agent joins, the VIP keeps its route: a restart is no reason to withdraw it.
    if stage is Stage.JOINING:
        return Announcement(vip, before.metric, "this host is joining the POP")
    if stage is Stage.WAITING:
        return Announcement(vip, None, f"this host is waiting for {inputs.waits_for}")
    if stage is Stage.DRAINING and before.metric is None:
        return Announcement(vip, None, "this host is draining")
    if is_up is None and stage is Stage.READY:
        return Announcement(vip, before.metric, failure)
    if is_up is False:
        if inputs.others_ready or not has_last_resort:
            return Announcement(vip, None, failure, is_failing=True)
        reason = f"{failure}; no other host is ready"
        return Announcement(vip, LAST_RESORT, reason, is_failing=True)
    if stage is Stage.DRAINING:
        return Announcement(vip, DRAINING, "this host is draining")
    return Announcement(vip, READY)
