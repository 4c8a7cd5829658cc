# SPDX-License-Identifier: BSD-2-Clause
"""Sends many multi-buffer frames through the AF_XDP loop (test_jumbo_frames.py sends only one)."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from pyxdp_gossip.forward.stats import VERDICTS
from tests.golden.packets import encapsulated, udp
from tests.kernel.cases import full
from tests.kernel.jumbo_link import ROUTE, WITH_LOOP, JumboLink, jumbo_link
from tests.kernel.long_strays import SIZES, long_stray
from tests.waiting import wait_for

MANY = 5000  # These frames need several times more buffers than the loop has.
BURST = 20


@pytest.fixture(params=[WITH_LOOP, full("skb, with a loop")])
def link(request: pytest.FixtureRequest) -> Iterator[JumboLink]:
    # By the real clock, the XDP program bypasses a loop that has waited 10 ms for a CPU.
    with jumbo_link(request.param, is_frozen=True) as made:
        yield made


@pytest.mark.needs(linux="6.6")
def test_loop_recycles_all_buffers_of_jumbo_frames(link: JumboLink) -> None:
    frame = long_stray(4, SIZES[-1], udp)  # A repeated TCP segment would bypass the loop.
    expected = encapsulated(frame, ROUTE)
    for _ in range(MANY // BURST):
        for _ in range(BURST):
            link.far.send(frame)
        for _ in range(BURST):
            assert link.receive_tunnelled() == expected
    wait_for(lambda: link.count("stray_forwarded") == MANY, "all to be counted")
    counted = link.host.plane.reports.statistics()
    assert sum(counted[name] for name in VERDICTS) == MANY
    assert counted["handed_over"] + counted["loop_behind"] == MANY
    assert counted["handed_over"] > MANY // 2
    assert counted["loop_lost"] == counted["chain_refused"] == counted["tx_refused"] == 0
