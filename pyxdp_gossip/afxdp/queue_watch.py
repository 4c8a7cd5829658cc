# SPDX-License-Identifier: BSD-2-Clause
"""Warns about RX queues that no socket serves, as after `ethtool -L`, or that cannot send."""

from __future__ import annotations

import time
import warnings
from contextlib import suppress

from pyxdp_gossip import netlink
from pyxdp_gossip.afxdp.loop_waiter import CHECK_INTERVAL_S
from pyxdp_gossip.errors import HostError


def warn_if_receive_only(link: netlink.Link, queue: int) -> None:
    """Warns if the kernel would ignore what a socket in copy mode sends on a queue."""
    if queue >= (count := netlink.stack_tx_queues(link) or link.tx_queues):
        warnings.warn(
            f"{link.name} has no TX queue {queue}, so this socket can only receive; to send, use "
            f"a queue in 0..{count - 1}",
            RuntimeWarning, 4,
        )  # fmt: skip


class QueueWatch:
    """Watches an interface of which a program has opened all RX queues."""

    def __init__(self, link: netlink.Link) -> None:
        self._link = link
        self._reported = link.rx_queues
        self._due_at = 0.0

    def check_if_due(self) -> None:
        """Runs `check`, at most once in CHECK_INTERVAL_S."""
        if (now := time.monotonic()) >= self._due_at:
            self._due_at = now + CHECK_INTERVAL_S
            self.check()

    def check(self) -> None:
        """Warns once about each increase of the number of queues."""
        opened = self._link
        with suppress(HostError):  # The interface is gone, or this thread is in another namespace.
            link = netlink.link(opened.name)
            if link.index == opened.index and link.rx_queues > self._reported:
                self._reported = link.rx_queues
                warnings.warn(
                    f"{link.name} now has {link.rx_queues} RX queues instead of "
                    f"{opened.rx_queues}, so packets on the new queues bypass AF_XDP; "
                    "close this program's AF_XDP sockets and open them again",
                    RuntimeWarning, 2,
                )  # fmt: skip
