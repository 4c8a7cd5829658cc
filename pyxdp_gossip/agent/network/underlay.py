# SPDX-License-Identifier: BSD-2-Clause
"""Reads this host's interfaces, RX queues and routes again after they change in the kernel."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.agent import problems
from pyxdp_gossip.agent.dataplane.checks.faults import interfaces_down
from pyxdp_gossip.agent.log.adapter import ErrorThrottle
from pyxdp_gossip.agent.network.interfaces import InterfaceMonitor
from pyxdp_gossip.agent.network.routing import Routing
from pyxdp_gossip.agent.network.rx_queues import RxQueueMonitor
from pyxdp_gossip.agent.problems import Faults
from pyxdp_gossip.api.events import InterfaceState
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux.cpu_budget import CpuBudget

REFRESH_SHARE: Final = 1 / 11
"""Refreshes take at most this share of the agent's time, including their waits for the kernel.

A routing daemon may change routes constantly, and each refresh looks up the route to every host.
"""
# The combined size of the IP and UDP headers in bytes, without options, by IP version.
IP_UDP_HEADERS: Final = {4: 28, 6: 48}


class Underlay:
    """Keeps the data path in step with this host's interfaces, RX queues and routes.

    A request that the kernel refuses is logged, and retried at the next `refresh`.

    Args:
        address: this host's underlay address.
        interfaces, queues: one monitor of each kind for each uplink.
        routing: must have been refreshed once.

    Attributes:
        refreshes: the number of refreshes so far.
    """

    def __init__(
        self,
        address: Address,
        interfaces: Sequence[InterfaceMonitor],
        queues: Sequence[RxQueueMonitor],
        routing: Routing,
        errors: ErrorThrottle,
    ) -> None:
        self._address = address
        self._interfaces = interfaces
        self._queues = queues
        self._routing = routing
        self._errors = errors
        self._budget = CpuBudget(REFRESH_SHARE, counts_waits=True)
        self._has_failed = False
        self.refreshes = 0

    @property
    def datagram_max(self) -> int:
        """The size of the largest gossip datagram that needs no fragmentation, in bytes."""
        return self._routing.mtu - IP_UDP_HEADERS[self._address.version]

    @property
    def is_up(self) -> bool:
        """Whether at least one interface is up."""
        return any(interface.state is InterfaceState.UP for interface in self._interfaces)

    @property
    def needs_refresh(self) -> bool:
        """Whether a peer's path or an interface is missing, or the last refresh has failed.

        The agent must then poll, because each can end without a netlink notification.
        """
        any_gone = any(interface.state is InterfaceState.GONE for interface in self._interfaces)
        return self._has_failed or not self._routing.complete or any_gone

    @property
    def lacks_program(self) -> bool:
        """Whether another tool has detached an XDP program. Netlink does not report this change."""
        return any(interface.lacks_program for interface in self._interfaces)

    def may_refresh(self, now: int) -> bool:
        """Returns whether the rate limit allows another refresh; `now` is in ns."""
        return self._budget.allows(now)

    def refresh(self) -> None:
        """Reads the interfaces and the routes from the kernel again."""
        with self._budget.spend(time.monotonic_ns()):
            self._refresh()
        self.refreshes += 1

    def _refresh(self) -> None:
        for queues in self._queues:
            queues.poll_soon()  # The MTU may have changed.
        any_exists = self._has_failed = False
        for interface in self._interfaces:
            if interface.lacks_program:
                self._errors.log_once(
                    f"the XDP program was detached from {interface.name}, so the agent reattaches "
                    "it; to remove it permanently, run `pyxdp-gossip leave`"
                )
            with self._retried_on_error():
                any_exists |= interface.check()
        if not any_exists:
            return
        with self._retried_on_error():
            self._routing.refresh()
        if self._routing.error:
            self._errors.log_once(self._routing.error)

    @contextmanager
    def _retried_on_error(self) -> Iterator[None]:
        try:
            yield
        except (HostError, OSError) as error:
            self._has_failed = True
            self._errors.log_once(error)

    def check_queues(self, now: int) -> None:
        """Matches the AF_XDP loops to the current RX queues; `now` is in ns."""
        for queues in self._queues:
            with self._errors.catch(HostError, OSError):
                queues.check(now)

    def problems(self) -> Faults:
        """Returns the current faults, by problem code."""
        found: Faults = {}
        misconfigured = [interface.fault for interface in self._interfaces if interface.fault]
        others = [interface for interface in self._interfaces if not interface.fault]
        down = [other.name for other in others if other.state is InterfaceState.DOWN]
        gone = [other.name for other in others if other.state is InterfaceState.GONE]
        if misconfigured:
            found[problems.INTERFACE_WRONG.code] = misconfigured[0]
        if gone:
            found |= problems.INTERFACE_DELETED.faults(interfaces=" and ".join(gone))
        elif down:
            found[problems.INTERFACE_DOWN.code] = interfaces_down(down)
        elif fault := next(filter(None, (monitor.fault for monitor in self._queues)), None):
            found[problems.NO_AF_XDP.code] = fault
        return found

    def report(self) -> dict[str, Any]:
        """Returns the interfaces' states, and their counters summed over all interfaces.

        "interface" is the state of the first interface, and "interfaces" has the state of each.
        """
        return {
            "interface": self._interfaces[0].state.value,
            "interfaces": {interface.name: interface.state.value for interface in self._interfaces},
            "interface_lost": sum(interface.losses for interface in self._interfaces),
            "interface_downs": sum(interface.downs for interface in self._interfaces),
            "interface_queue_changes": sum(monitor.changes for monitor in self._queues),
        }
