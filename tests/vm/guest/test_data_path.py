# SPDX-License-Identifier: BSD-2-Clause
"""Tests the output, counters and rings of a host's data path on a driver with zero-copy."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from pyxdp_gossip.forward.stats import VERDICTS, Statistics
from tests.golden.world import OWN_MAC
from tests.kernel.xsk_link import until
from tests.vm.guest.host_link import Ends, Link, linked, producer, stray_datagram
from tests.vm.rows import golden_rows

MODES = ("zero-copy", "copy", "skb")
ETHERNET_BYTES = 14
MANY = 3000  # The rings have 2048 slots, so they wrap around.
BURST = 50


@pytest.fixture(scope="module", params=MODES)
def link(host_link: Ends, request: pytest.FixtureRequest) -> Iterator[Link]:
    """Yields a link that the tests share, with the loop in each mode that the driver supports."""
    with linked(host_link, request.param) as made:
        yield made


def verdicts_since(link: Link, before: Statistics) -> int:
    """Returns how many frames got a verdict since the statistics `before`."""
    risen = link.host.plane.reports.statistics().since(before)
    return sum(risen[name] for name in VERDICTS)


def test_strays_are_encapsulated_in_place_and_counters_equal_the_rings(link: Link) -> None:
    link.host.set_agent(True)
    row = stray_datagram()
    before = link.host.plane.reports.statistics()
    [socket] = link.sockets
    at = socket.addresses
    rings = [producer(ring) for ring in (at.rx, at.tx)]
    for start in range(0, MANY, BURST):
        link.far.send(*[row.frame] * BURST)
        until(lambda sent=start + BURST: verdicts_since(link, before) == sent)
        for number in range(BURST):
            assert link.far.receive_tunnelled(OWN_MAC) == row.output, f"{start + number}"
    risen = link.host.plane.reports.statistics().since(before)
    assert risen["handed_over"] + risen["loop_behind"] == risen["stray_forwarded"] == MANY
    assert verdicts_since(link, before) == MANY
    looped = risen["handed_over"]
    assert looped > 0
    assert [producer(ring) for ring in (at.rx, at.tx)] == [index + looped for index in rings]
    counted = socket.statistics()
    assert (counted.rx_dropped, counted.rx_invalid_descs, counted.tx_invalid_descs) == (0, 0, 0)


@pytest.mark.parametrize("alive", [True, False], ids=["agent alive", "agent dead"])
def test_golden_packets_have_the_same_bytes_in_each_mode(link: Link, alive: bool) -> None:
    link.host.set_agent(alive)
    for row in golden_rows():
        if row.agent_alive == alive and len(row.frame) >= ETHERNET_BYTES:
            link.check(row)
