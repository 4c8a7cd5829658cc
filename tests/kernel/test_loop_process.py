# SPDX-License-Identifier: BSD-2-Clause
"""Tests the AF_XDP loop when its process is stopped or killed.

The XDP program must then send the frames itself, and every redirected frame must get exactly one
verdict.
"""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from bench.harness.world import enter
from pyxdp_gossip.forward.stats import VERDICTS
from tests.golden import plain_rows
from tests.golden_world import OWN_MAC
from tests.kernel.cases import full
from tests.kernel.dataplane_fixture import HostUnderTest
from tests.kernel.wire import Wire, wired_host
from tests.kernel.xsk_link import until

STRAY, MARKER = [row for row in plain_rows() if row.ending == "stray_forwarded"][:2]
STALE_S = 2.1  # A loop that has not run for 2 s drops the frames in its ring (STALE_NS).
SOME = 100
BURST = 64  # XG_BURST


class LoopProcess:
    """A separate process that runs the loops on a data path's maps, as an agent does.

    It is forked, so it shares the maps and their memory, and the test can read its counters.
    """

    def __init__(self, host: HostUnderTest) -> None:
        ready, self._ready = os.pipe()
        self._end, end = os.pipe()
        self._stop = end
        self.pid = os.fork()
        if self.pid == 0:
            os.close(end)
            os._exit(self._live(host))
        os.close(self._ready)
        os.close(self._end)
        with os.fdopen(ready) as pipe:
            assert pipe.read() == "ready"

    def _live(self, host: HostUnderTest) -> int:
        try:
            enter(host.namespace.name)
            host.plane.start_loops()
            os.write(self._ready, b"ready")
            os.close(self._ready)
            os.read(self._end, 1)  # Blocks until the test closes the pipe.
            host.plane.stop_loops()
        except BaseException as failure:
            os.write(2, f"in the loops' process: {failure!r}\n".encode())
            return 1
        return 0

    def freeze(self) -> None:
        """Stops the process; none of its threads runs when this returns."""
        os.kill(self.pid, signal.SIGSTOP)
        tasks = Path(f"/proc/{self.pid}/task")

        def frozen() -> bool:
            stats = [(task / "stat").read_text() for task in tasks.iterdir()]
            return all(stat.rpartition(")")[2].split()[0] == "T" for stat in stats)

        until(frozen)

    def thaw(self) -> None:
        os.kill(self.pid, signal.SIGCONT)

    def kill(self) -> None:
        """Kills the process, like `kill -9`."""
        os.kill(self.pid, signal.SIGKILL)
        self._reap()

    def close(self) -> None:
        """Lets the process stop its loops and exit normally."""
        os.close(self._stop)
        self._stop = -1
        assert self._reap() == 0

    def _reap(self) -> int:
        _, status = os.waitpid(self.pid, 0)
        self.pid = 0
        return os.waitstatus_to_exitcode(status)

    def end(self) -> None:
        """Cleans up, whether or not the process is still running."""
        if self.pid:
            self.kill()
        if self._stop >= 0:
            os.close(self._stop)


class Site:
    """A data path and the wire at the other end of its link, with helpers to run loops on it."""

    def __init__(self, host: HostUnderTest, far: Wire) -> None:
        self.host = host
        self.far = far
        self.mark()

    @contextmanager
    def loops(self) -> Iterator[LoopProcess]:
        process = LoopProcess(self.host)
        try:
            yield process
        finally:
            process.end()

    def counters(self) -> dict[str, int]:
        return dict(self.host.plane.statistics())

    def mark(self) -> None:
        """Sets the baseline from which `risen` counts."""
        self.start = self.counters()

    def risen(self, name: str) -> int:
        return self.counters()[name] - self.start[name]

    def expect(self, output: bytes, count: int = 1) -> None:
        """Asserts that the host's next `count` tunnel frames equal `output`."""
        for _ in range(count):
            assert self.far.receive_tunnelled(OWN_MAC) == output

    def send_until(self, condition: Callable[[], bool]) -> int:
        """Sends strays one by one until the condition holds, and returns their number."""
        sent, base = 0, self.seen()

        def step() -> bool:
            nonlocal sent
            if condition():
                return True
            self.far.send(STRAY.frame)
            sent += 1
            until(lambda: self.seen() == base + sent)
            return condition()

        until(step)
        return sent

    def ended(self) -> int:
        """Returns the number of frames that got a verdict, in the XDP program or in a loop."""
        return sum(self.risen(name) for name in VERDICTS)

    def seen(self) -> int:
        """Returns the number of strays that the XDP program redirected or sent itself."""
        return self.risen("handed_over") + self.risen("loop_behind")

    def assert_all_ended_once(self) -> None:
        """Asserts that each frame that XDP saw got exactly one verdict, in XDP or in a loop."""

        until(lambda: self.ended() == self.seen())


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
