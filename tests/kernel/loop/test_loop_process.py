# SPDX-License-Identifier: BSD-2-Clause
"""Tests the AF_XDP loop when its process is stopped or killed.

The XDP program must then send the frames itself, and every redirected frame must get exactly one
verdict.
"""

from __future__ import annotations

import time
from collections.abc import Iterator

import pytest

from tests.golden.world import PEER
from tests.kernel.cases import full
from tests.kernel.loop.loop_site import MARKER, STRAY, Site
from tests.kernel.wire import wired_host
from tests.kernel.xsk_link import until

pytestmark = [pytest.mark.slow, pytest.mark.linux61]

STALE_S = 2.1  # A loop that has not run for 2 s drops the frames in its ring (STALE_NS).
SOME = 100
BURST = 64  # XG_BURST


@pytest.fixture(params=["copy", full("skb")])
def site(request: pytest.FixtureRequest) -> Iterator[Site]:
    with wired_host(mode=request.param) as (host, far):
        host.namespace.run(host.plane.attach_program)  # The loops run in another process.
        yield Site(host, far)


def test_frozen_loop_loses_no_frame_and_resumes_forwarding(site: Site) -> None:
    with site.loops() as loops:
        site.far.send(*[STRAY.frame] * SOME)
        site.expect(STRAY.output, SOME)
        assert site.risen("handed_over") > 0
        site.assert_all_ended_once()

        site.mark()
        loops.freeze()
        sent = site.send_until(lambda: site.risen("loop_behind") > 0)
        waiting = site.risen("handed_over")
        assert (waiting > 0, site.risen("loop_behind")) == (True, sent - waiting)
        site.far.send(*[STRAY.frame] * SOME)
        site.expect(STRAY.output, sent - waiting + SOME)
        assert site.risen("handed_over") == waiting, "handed to a frozen loop"

        loops.thaw()
        site.send_until(lambda: site.risen("handed_over") > waiting)
        site.assert_all_ended_once()
        loops.close()
    assert site.risen("loop_lost") == 0


def test_waiting_frames_keep_their_headers_when_their_owner_dies(site: Site) -> None:
    with site.loops() as loops:
        loops.freeze()
        waiting = site.send_until(lambda: site.risen("handed_over") > 0)
        site.host.plane.owners.deactivate(PEER)
        site.host.plane.peers.set_template(PEER, None)
        loops.thaw()
        site.assert_all_ended_once()
        assert site.risen("stray_forwarded") + site.risen("loop_stale") == waiting
        site.expect(STRAY.output, site.risen("stray_forwarded"))
        loops.close()


def test_frame_from_the_wire_never_passes_for_a_note(site: Site) -> None:
    with site.loops() as loops:
        for ethertype in (b"\x88\xb5", b"\x88\xb6"):
            site.far.send(bytes(8) + b"\x28\0\0\4" + ethertype + STRAY.frame[14:])
        site.far.send(MARKER.frame)
        site.expect(MARKER.output)
        assert site.risen("passed_not_ip") >= 2 > site.risen("handed_over")
        loops.close()


def test_frames_that_waited_for_seconds_in_a_frozen_loop_are_dropped(site: Site) -> None:
    with site.loops() as loops:
        loops.freeze()
        waiting = site.send_until(lambda: site.risen("handed_over") > 0)
        assert site.risen("loop_behind") == 0
        time.sleep(STALE_S)  # The loop checks the real clock, so the test has to wait.
        loops.thaw()
        until(lambda: site.risen("loop_stale") == waiting)
        site.far.send(MARKER.frame)
        site.expect(MARKER.output)  # No stale frame comes out before the marker.
        site.assert_all_ended_once()
        loops.close()


def test_frames_held_by_a_killed_loop_are_counted_by_the_next_loop(site: Site) -> None:
    with site.loops() as loops:
        loops.freeze()
        waiting = site.send_until(lambda: site.risen("handed_over") > 0)
        loops.kill()
    site.far.send(*[STRAY.frame] * SOME)
    site.expect(STRAY.output, SOME)
    assert site.risen("loop_behind") == SOME, "there is no loop, and XDP sends"
    assert (site.risen("handed_over"), site.risen("loop_lost")) == (waiting, 0)
    with site.loops() as loops:
        assert site.risen("loop_lost") == waiting
        site.send_until(lambda: site.risen("handed_over") > waiting)
        site.assert_all_ended_once()
        loops.close()
    # A loop that exits normally leaves no frames that could be lost.
    with site.loops() as loops:
        assert site.risen("loop_lost") == waiting
        loops.close()


def test_whenever_a_loop_is_killed_every_frame_is_sent_or_counted(site: Site) -> None:
    for _ in range(5):
        with site.loops() as loops:
            site.far.send(*[STRAY.frame] * SOME)
            loops.kill()
    until(lambda: site.seen() == 5 * SOME)
    with site.loops() as loops:
        # If the process dies during a burst, that burst may count as both sent and lost.
        until(lambda: site.seen() <= site.ended() <= site.seen() + 5 * BURST)
        loops.close()
    assert site.risen("handed_over") > 0
    # A kill does not affect the frames that XDP sends itself.
    site.expect(STRAY.output, site.risen("loop_behind"))
