# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the packets which other hosts forward arrive here, by each way that they are sent.

A host's gossip and probes leave through its stack, but its strays leave through its XDP program or
an AF_XDP loop. A driver, a VLAN tag or a filter can lose these alone. So this host asks one peer
after another to forward a probe as it would a stray (csrc/bpf/lib/path_probes.h).

The peer's own path probes clock a test. Each shows that the peer runs, that the network carries a
packet of that size, and that this agent reads its events. A missing echo therefore counts only
while all of that holds, and neither a stall nor an outage is taken for this fault.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from pyxdp_gossip.agent import problems
from pyxdp_gossip.agent.formats.control_messages import Echo
from pyxdp_gossip.agent.problems import Faults
from pyxdp_gossip.event_records import unpack_records
from pyxdp_gossip.units import NS_PER_S

INTERVAL_NS: Final = 2 * NS_PER_S  # The pause between the beginnings of two tests.
TRY_INTERVAL_NS: Final = NS_PER_S // 2  # A peer may send probes of several sizes at once.
# The requests without an echo after which a way counts as broken. They take six seconds or more,
# which is twice the time in which a host learns that its requests do not reach the peer.
TRIES: Final = 10
# A test ends without a result if the peer's probes stop for this long, in a POP of any size.
EXPIRY_NS: Final = 30 * NS_PER_S
SENDERS: Final = {Echo.BY_PROGRAM: "XDP program", Echo.BY_LOOP: "AF_XDP loop"}


@dataclass(slots=True)
class _Test:
    """The requests to one peer.

    Attributes:
        flow: selects their source port, and so their uplinks and their RX queue. It stays the same
            during a test, so that one broken link among several is found.
    """

    flow: int
    missing: set[Echo] = field(default_factory=lambda: set(SENDERS))
    tries: int = 0
    tried_at: int = 0


class Echoes:
    """Requests echoes from the peers, and reports those that stay away. Times are in ns.

    Args:
        request: is called with a host, the way, the flow, and the most bytes that arrive from that
            host. It returns False if this host has no path to it.
    """

    def __init__(self, request: Callable[[int, Echo, int, int], bool]) -> None:
        self._request = request
        self._tests: dict[int, _Test] = {}
        self._offering: set[int] = set()  # The hosts that have offered echoes since the last test.
        self._next_at = 0

    def on_path_probes(self, records: bytes, now: int) -> None:
        """Continues the tests of the hosts whose probes have arrived, given as PATH records."""
        for probe in unpack_records(records):
            if probe.echo != Echo.OFFERED:
                self._tests.pop(probe.host, None)
                continue
            self._offering.add(probe.host)
            if now >= self._next_at:
                self._begin_test(now)
            test = self._tests.get(probe.host)
            if test and now - test.tried_at >= TRY_INTERVAL_NS:
                test.tries, test.tried_at = test.tries + 1, now
                for way in test.missing:
                    if not self._request(probe.host, way, test.flow, probe.probe_len):
                        test.tries = 0

    def _begin_test(self, now: int) -> None:
        self._next_at = now + INTERVAL_NS
        hosts, self._offering = list(self._offering), set()
        flow, choice = divmod(int.from_bytes(os.urandom(4)), len(hosts))
        self._tests.setdefault(hosts[choice], _Test(flow, tried_at=now - TRY_INTERVAL_NS))

    def on_echoes(self, records: bytes) -> None:
        """Notes the echoes that have arrived, given as ECHO records."""
        for echo in unpack_records(records):
            if test := self._tests.get(echo.host):
                test.missing = {way for way in test.missing if way != echo.echo}
                if not test.missing:
                    del self._tests[echo.host]

    def problems(self, now: int) -> Faults:
        """Describes the hosts whose forwarded packets do not arrive here."""
        tests = self._tests.items()
        self._tests = {host: test for host, test in tests if now - test.tried_at < EXPIRY_NS}
        found: Faults = {}
        for host, test in self._tests.items():
            if test.tries > TRIES:
                # Without a loop, the program answers both requests.
                found |= problems.WAY_FROM.faults(host=host, sender=SENDERS[min(test.missing)])
        return found
