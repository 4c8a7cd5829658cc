# SPDX-License-Identifier: BSD-2-Clause
"""Tests that an interface's AF_XDP plane opens its queues, and loses nothing on close."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterator
from typing import Any, Final

import pytest

from pyxdp_gossip._native import XskLoop
from pyxdp_gossip.afxdp.umem import Umem
from pyxdp_gossip.afxdp.xsk import XskSocket
from pyxdp_gossip.agent.dataplane.loops import xsk_loops
from pyxdp_gossip.agent.dataplane.loops.loop_socket import FRAMES_PER_QUEUE, SocketPlan
from pyxdp_gossip.agent.dataplane.loops.loop_threads import LoopThreads
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.forward.stats import VERDICTS
from pyxdp_gossip.linux.bpf.libbpf import BpfMap, BpfObject
from pyxdp_gossip.linux.descriptors.closer import Closer
from tests.golden.world import OWN_MAC
from tests.kernel.cases import full
from tests.kernel.loop.loop_site import STRAY
from tests.kernel.wire import wired_host
from tests.kernel.xsk_link import NEAR, make_pair, until

QUEUES: Final = 3
BURST: Final = 1000  # This is half of a ring.


class FakeLoop:
    """A loop that forwards nothing, and records the calls that it receives."""

    def __init__(self, calls: list[str], number: int) -> None:
        self._calls = calls
        self._number = number
        self._stopped = threading.Event()
        self.fails_with: Exception | None = None
        self.frames_fail = False

    def _record(self, what: str) -> None:
        self._calls.append(f"{what} {self._number}")

    def run(self) -> None:
        if self.fails_with:
            raise self.fails_with
        self._stopped.wait()
        self._record("ended")

    def revoke_credit(self) -> None:
        self._record("shut")

    def stop(self) -> None:
        self._record("stop")
        self._stopped.set()

    def frames(self) -> tuple[int, int, int]:
        self._record("frames")
        if self.frames_fail:
            raise OSError(117, "Structure needs cleaning")
        return FRAMES_PER_QUEUE, 0, 0

    def close(self) -> None:
        self._record("close")


def is_registered(socket: XskSocket, spare: BpfMap) -> bool:
    """Returns whether the socket is in a map, which shows in its refusal of a second map."""
    if socket.fd < 0:
        return False
    try:
        socket.register(spare)
    except ValueError:
        return True
    socket.unregister()
    return False


class Site:
    """An interface with several queues, a map for sockets, and planes of fake loops."""

    def __init__(self, netns: Callable[[str], Any]) -> None:
        self.near = make_pair(netns, QUEUES).near
        self._object, self._spare = BpfObject("xsk_all"), BpfObject("xsk_all")
        self.xsks = self._object.maps["xsks"]
        self._earlier_threads = set(threading.enumerate())
        self.closer = Closer()
        self.calls: list[str] = []
        self.loops: list[FakeLoop] = []
        self.sockets: list[XskSocket] = []
        self.prepare: Callable[[FakeLoop], None] = lambda _: None

    def plane(self, queues: int = QUEUES) -> LoopThreads:
        return LoopThreads(NEAR, queues, SocketPlan("copy"), self.xsks, self.make_loop, self.closer)

    def make_loop(self, number: int, socket: XskSocket, umem: Umem, driver: int) -> FakeLoop:
        assert (socket.queue, umem.frames, driver) == (number, FRAMES_PER_QUEUE, 0)
        self.sockets.append(socket)
        loop = FakeLoop(self.calls, number)
        self.loops.append(loop)
        self.prepare(loop)
        return loop

    def registered(self) -> list[int]:
        """Returns the queues whose sockets are in the map, which user space cannot read."""
        return [
            sock.queue for sock in self.sockets if is_registered(sock, self._spare.maps["xsks"])
        ]

    def threads(self) -> list[str]:
        """Returns the names of the package's threads, without any that earlier tests have left."""
        new = set(threading.enumerate()) - self._earlier_threads
        return sorted(thread.name for thread in new if thread.name.startswith("xg-"))

    def assert_nothing_is_left(self) -> None:
        self.closer.wait()
        assert self.registered() == []
        assert self.threads() == []
        with Umem(4) as umem:
            for number in range(QUEUES):
                self.near.run(XskSocket, umem, NEAR, number).close()

    def close(self) -> None:
        self.closer.wait()
        self._object.close()
        self._spare.close()


@pytest.fixture
def site(netns: Callable[[str], Any]) -> Iterator[Site]:
    made = Site(netns)
    yield made
    made.close()


def test_each_queue_gets_a_thread_and_a_place_in_the_map(site: Site) -> None:
    plane = site.plane()
    site.near.run(plane.open)
    assert (plane.running, plane.pending, plane.failures) == (QUEUES, [], {})
    assert site.threads() == [f"xg-{NEAR}-{number}" for number in range(QUEUES)]
    assert site.registered() == list(range(QUEUES))
    plane.close()
    plane.close()
    assert plane.running == 0
    site.assert_nothing_is_left()


def test_close_stops_redirects_to_all_queues_before_it_stops_a_loop(site: Site) -> None:
    plane = site.plane(queues=2)
    site.near.run(plane.open)
    plane.close()
    assert sorted(site.calls[:2]) == ["shut 0", "shut 1"]
    for number in range(2):
        mine = [what for what in site.calls if what.endswith(str(number))]
        assert mine == [f"{what} {number}" for what in ("shut", "stop", "ended", "frames", "close")]
    assert site.calls.index("frames 0") > site.calls.index("stop 1"), "all are stopped together"


def test_map_with_fewer_slots_than_queues_limits_the_loops(site: Site) -> None:
    small = BpfObject("xsk_all", max_entries={"xsks": 2})
    plane = LoopThreads(
        NEAR, QUEUES, SocketPlan("copy"), small.maps["xsks"], site.make_loop, site.closer
    )
    site.near.run(plane.open)
    assert len(site.loops) == 2
    plane.close()
    small.close()
    site.assert_nothing_is_left()


def test_busy_queue_does_not_keep_the_others_from_opening(site: Site) -> None:
    plane = site.plane()
    with Umem(4) as umem, site.near.run(XskSocket, umem, NEAR, 1):
        for registered in ([0], [0, 2]):
            with pytest.raises(HostError, match=f"{NEAR}, queue 1 .*has an AF_XDP socket"):
                site.near.run(lambda: plane.open(wait_s=0))
            assert site.registered() == registered
    site.near.run(plane.open)
    assert site.registered() == [0, 2, 1]
    plane.close()
    site.assert_nothing_is_left()


def test_open_with_no_time_budget_binds_one_queue_per_call(site: Site) -> None:
    plane = site.plane()
    for count in range(1, QUEUES + 1):
        site.near.run(lambda: plane.open(budget_s=0))
        assert site.registered() == list(range(count))
    plane.close()
    site.assert_nothing_is_left()


def test_loop_that_cannot_be_made_leaves_nothing(site: Site) -> None:
    def refuse(loop: FakeLoop) -> None:
        if len(site.loops) == 2:
            raise MemoryError("no loop")

    site.prepare = refuse
    plane = site.plane()
    with pytest.raises(MemoryError, match="no loop"):
        site.near.run(plane.open)
    assert site.sockets[1].fd == -1
    plane.close()
    assert site.calls[-1] == "close 0"
    site.assert_nothing_is_left()


def test_thread_that_cannot_be_started_leaves_nothing(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    started = threading.Thread.start

    def start(thread: threading.Thread) -> None:
        if thread.name in (f"xg-{NEAR}-1", "xg-close"):
            raise RuntimeError("can't start new thread")
        started(thread)

    monkeypatch.setattr(threading.Thread, "start", start)
    plane = site.plane()
    with pytest.raises(RuntimeError, match="can't start new thread"):
        site.near.run(plane.open)
    plane.close()
    assert {"close 0", "close 1"} <= set(site.calls)
    site.assert_nothing_is_left()


def test_failed_loop_loses_its_credit_and_is_reported(site: Site) -> None:
    def fail(loop: FakeLoop) -> None:
        if len(site.loops) == 2:
            loop.fails_with = OSError(5, "Input/output error")

    site.prepare = fail
    plane = site.plane()
    site.near.run(plane.open)
    until(lambda: "shut 1" in site.calls)
    assert (plane.running, plane.failures) == (QUEUES - 1, {1: site.loops[1].fails_with})
    plane.close()
    site.assert_nothing_is_left()


def test_frame_accounting_error_is_raised_after_all_loops_are_closed(site: Site) -> None:
    plane = site.plane()
    site.near.run(plane.open)
    site.loops[1].frames_fail = True
    with pytest.raises(OSError, match="Structure needs cleaning"):
        plane.close()
    assert {"close 0", "close 1", "close 2"} <= set(site.calls)
    plane.close()
    site.assert_nothing_is_left()


def test_forked_childs_close_leaves_the_parents_plane_alone(site: Site) -> None:
    plane = site.plane()
    site.near.run(plane.open)
    child = os.fork()
    if child == 0:
        plane.close()
        os._exit(len(site.calls))  # The exit status is the number of calls to the loops.
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    assert site.registered() == list(range(QUEUES))
    plane.close()
    site.assert_nothing_is_left()


@pytest.mark.parametrize("mode", ["copy", full("skb")])
def test_frames_redirected_before_the_close_are_still_sent(
    mode: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    left: list[tuple[int, int, int]] = []

    class Watched:
        """Wraps the real loop, and records its frame counts at the close."""

        def __init__(self, loop: Any) -> None:
            self._loop = loop

        def __getattr__(self, name: str) -> Any:
            return getattr(self._loop, name)

        def frames(self) -> Any:
            left.append(self._loop.frames())
            return left[-1]

    with wired_host(mode=mode) as (host, far):
        plane = host.plane
        monkeypatch.setattr(xsk_loops, "XskLoop", lambda **parts: Watched(XskLoop(**parts)))
        host.namespace.run(plane.attach_packets)
        assert plane.forwarding == mode
        before = plane.reports.statistics()
        far.send(*[STRAY.frame] * BURST)
        host.namespace.run(plane.xsk.stop)
        assert plane.forwarding == "xdp"
        for _ in range(BURST):
            assert far.receive_tunnelled(OWN_MAC) == STRAY.output
        risen = plane.reports.statistics().since(before)
        assert (risen["handed_over"] > 0, risen["loop_lost"]) == (True, 0)
        assert risen["handed_over"] + risen["loop_behind"] == BURST
        assert sum(risen[name] for name in VERDICTS) == BURST
        [(free, receiving, sending)] = left
        assert (free + receiving, sending) == (FRAMES_PER_QUEUE, 0)
