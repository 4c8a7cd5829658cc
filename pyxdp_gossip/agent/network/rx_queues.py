# SPDX-License-Identifier: BSD-2-Clause
"""Follows the number of RX queues of an interface, and keeps one AF_XDP loop for each queue."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from pyxdp_gossip.agent import problems
from pyxdp_gossip.agent.dataplane.dataplane import Dataplane
from pyxdp_gossip.agent.dataplane.runtime.xsk_control import Loan
from pyxdp_gossip.agent.dataplane.uplink import Uplink
from pyxdp_gossip.agent.log.adapter import Logger
from pyxdp_gossip.agent.problems import Fault
from pyxdp_gossip.api.events import QueuesChanged
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.units import NS_PER_S

# rtnetlink sends no notification when the queue count or a ring size changes, so the agent polls.
# It polls rarely, because the query needs the lock that a driver holds while it recreates its
# queues.
POLL_INTERVAL_NS: Final = NS_PER_S


class RxQueueMonitor:
    """Follows the RX queue count of one interface, which must exist.

    Args:
        uplink: the interface whose device has the queues.
        log: a logger as returned by `log_of()`.
        notify: is called with each change.

    Attributes:
        changes: how many times the queue count has changed.
    """

    def __init__(
        self,
        uplink: Uplink,
        dataplane: Dataplane,
        log: Logger,
        notify: Callable[[QueuesChanged], None],
    ) -> None:
        self._uplink = uplink
        self._name = uplink.device.name
        self._dataplane = dataplane
        self._log = log
        self._notify = notify
        self._polled_at = 0
        self._queues = self._queues_with_program = uplink.device.rx_queues
        self.changes = 0

    @property
    def fault(self) -> Fault | None:
        """The description and the remedy if a queue lacks the AF_XDP loop that it should have."""
        loops = self._dataplane.xsk.loops
        missing = loops.missing if loops else None
        has_group = self._dataplane.settings.config.gossip.flood_group is not None
        if missing is None or (missing.is_inherent and has_group):
            return None
        kind = problems.NO_AF_XDP if has_group else problems.NO_AF_XDP_WITHOUT_MULTICAST
        return kind.describe(reason=missing.reason, remedy=missing.remedy)

    def poll_soon(self) -> None:
        """Makes the next `check` read the device's settings, because they may have changed."""
        self._polled_at = 0

    def check(self, now: int) -> None:
        """Matches the AF_XDP loops to the RX queues. The device is queried once a second.

        Args:
            now: in ns.

        Raises:
            HostError: the kernel refused to replace the XDP program. The next poll retries that.
        """
        due = now >= self._polled_at + POLL_INTERVAL_NS
        self._dataplane.xsk.check(self._poll(now) if due else None)

    def _poll(self, now: int) -> int | None:
        """Returns how many queues can have an AF_XDP loop, which needs an RX and a TX queue.

        Returns None if the device is gone, which `InterfaceMonitor` handles.
        """
        self._polled_at = now
        found = netlink.queues(self._uplink.device)
        if found is None:
            return None
        rx_queues, tx_queues = found
        loan = self._dataplane.xsk.follow_borrower(self._uplink)
        if loan in (Loan.LENT, Loan.RETURNED):
            self._log.info("queues lent", interface=self._name, is_lent=loan is Loan.LENT)
        if rx_queues != self._queues:
            self._queues = rx_queues
            self.changes += 1
            self._log.info("queues", interface=self._name, name=self._name, queues=self._queues)
            self._notify(QueuesChanged(self._name, self._queues))
        if rx_queues != self._queues_with_program:
            # A veth's new queues run no XDP program until the program is replaced.
            if self._uplink.device.kind == "veth":
                self._dataplane.attachments.renew_program(self._uplink)
            self._queues_with_program = rx_queues
        return min(rx_queues, tx_queues)
