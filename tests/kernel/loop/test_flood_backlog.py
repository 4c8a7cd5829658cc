# SPDX-License-Identifier: BSD-2-Clause
"""Counts the copies that a real AF_XDP loop sends of a burst of floods to 199 hosts."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from pyxdp_gossip.agent.dataplane.loops import loop_socket
from tests.golden.packets import ethernet, ip, tcp
from tests.golden.world import OWN_MAC, PEER, State
from tests.kernel.golden_link import ROWS, Link, linked, send
from tests.waiting import wait_for

HOSTS = 199
MISS, STRAY = (
    next(row.frame for row in ROWS if row.ending == ending and row.agent_alive)
    for ending in ("miss_flooded", "stray_forwarded")
)


@contextmanager
def without_multicast() -> Iterator[Link]:
    with linked("copy", flood_group=None) as link:
        plane = link.host.plane
        link.host.namespace.run(plane.program_config.set_own_mac, OWN_MAC)
        link.host.namespace.run(plane.peers.set_flood_copies, [PEER])
        plane.program_config.flood.set(None, [*plane.maps.slots.of_hosts([PEER])] * HOSTS)
        link.host.set_agent(True)
        yield link


@pytest.mark.parametrize("frames", [loop_socket.FRAMES_MIN, loop_socket.FRAMES_PER_QUEUE])
def test_each_flood_of_a_burst_is_copied_in_full_or_refused(
    monkeypatch: pytest.MonkeyPatch, frames: int
) -> None:
    floods = 300
    monkeypatch.setattr(loop_socket, "FRAMES_PER_QUEUE", frames)
    with without_multicast() as link:
        statistics = link.host.plane.reports.statistics
        for _ in range(floods):
            link.far.send(MISS)

        def has_ended() -> bool:
            now = statistics()
            copies = now["flood_copies"] + now["flood_copies_lost"]
            refused = now["miss_relayed"] + now["miss_over_budget_new"]
            return copies == (floods - refused) * (HOSTS - 1)

        wait_for(has_ended, "the last copy")
        assert statistics()["flood_copies"] > 0
        assert statistics()["flood_copies_lost"] == 0


def test_backlog_refuses_scans_first_and_strays_never() -> None:
    taken, dropped, relayed = "miss_flooded", "miss_over_budget_new", "miss_relayed"
    # For each quarter: a new ACK, new data, the ACK again, and the data again.
    expected = [
        (taken, taken, taken, taken),
        (dropped, taken, taken, taken),
        (dropped, dropped, taken, taken),
        (dropped, dropped, relayed, taken),
        (dropped, dropped, relayed, relayed),
    ]
    with without_multicast() as link:
        reports, floods = link.host.plane.reports, 0
        for quarters, verdicts in enumerate(expected):
            ack = ethernet() / ip(4) / tcp(State.ABSENT, sport=20000 + quarters)
            data = ethernet() / ip(4) / tcp(State.ABSENT, sport=21000 + quarters) / b"GET /"
            for frame, verdict in zip((ack, data) * 2, verdicts, strict=True):
                link.host.set_backlog(quarters=quarters)
                assert verdict in send(link, bytes(frame)), quarters
                floods += verdict == taken
                wait_for(
                    lambda due=floods * (HOSTS - 1): reports.statistics()["flood_copies"] == due,
                    "the last copy",
                )
                # The loop takes the stray only after it has published its real backlog.
                risen = send(link, STRAY)
                assert (risen["stray_forwarded"], risen["handed_over"]) == (1, 1)


def test_backlog_that_a_dead_agent_left_drops_no_miss() -> None:
    with without_multicast() as link:
        link.host.set_backlog(quarters=4)
        link.host.set_agent(False)
        assert "miss_flooded" in send(link, MISS)
