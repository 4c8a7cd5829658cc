# SPDX-License-Identifier: BSD-2-Clause
"""Detects that this host's replies are lost for clients whose packets arrive through other hosts.

A stateful firewall in front of this host causes such a loss: the firewall does not see the
forwarded packets, so it drops the replies as out of window. The check samples the forwarded
connections. It reports a problem if several clients keep sending while no client acknowledges
anything for seconds. A slow link cannot cause this pattern, because a slow link still delivers
some replies. A link that fails in one direction can cause it. The diagnosis is therefore uncertain,
and the agent reports the problem but takes no action.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.agent.dataplane.maps.outcomes import OutcomeCounter
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux.netlink.tcp_info import TcpInfo, tcp_info
from pyxdp_gossip.session import Service
from pyxdp_gossip.units import NS_PER_S

INTERVAL_NS: Final = 4 * NS_PER_S  # the minimum time between two samples
SAMPLE_SIZE: Final = 32
STALLED_MIN: Final = 3
TIMEOUTS_MIN: Final = 2


class LostRepliesCheck:
    """Compares each sample of this host's forwarded connections with the previous one.

    Args:
        services: maps each slot to its service; a reload changes it in place.
    """

    def __init__(self, outcomes: OutcomeCounter, services: Mapping[int, Service]) -> None:
        self._outcomes = outcomes
        self._services = services
        self._previous: dict[tuple[int, Address, int], TcpInfo] = {}
        self._due_at = 0

    def check(self, now: int) -> bool:
        """Returns whether the replies were lost since the previous sample; `now` is in ns."""
        if now < self._due_at:
            return False
        self._due_at = now + INTERVAL_NS
        before, self._previous = self._previous, self._sample()
        pairs = [(before[key], info) for key, info in self._previous.items() if key in before]
        if any(new.bytes_acked > old.bytes_acked for old, new in pairs):
            return False
        stalled = sum(
            new.timeouts >= TIMEOUTS_MIN and new.segments_in != old.segments_in
            for old, new in pairs
        )
        return stalled >= STALLED_MIN

    def _sample(self) -> dict[tuple[int, Address, int], TcpInfo]:
        sample = {}
        with suppress(HostError):  # the kernel has no inet_diag
            for slot, client, port in self._outcomes.forwarded_here(SAMPLE_SIZE):
                service = self._services.get(slot)
                if service is None or service.protocol != "tcp":
                    continue
                if info := tcp_info(service, client, port):
                    sample[slot, client, port] = info
        return sample
