# SPDX-License-Identifier: BSD-2-Clause
"""Runs AF_XDP loops in separate processes, which a test can stop or kill."""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from pyxdp_gossip.forward.stats import VERDICTS
from pyxdp_gossip.popbox.namespaces import enter
from tests.golden.packets import plain_rows
from tests.golden.world import OWN_MAC
from tests.kernel.dataplane_fixture import HostUnderTest
from tests.kernel.wire import Wire
from tests.kernel.xsk_link import until
from tests.model.parser import UDP, parse

# These strays are datagrams, because a repeated TCP segment is a retransmission, which bypasses the
# loop.
STRAY, MARKER = [
    row
    for row in plain_rows()
    if row.ending == "stray_forwarded" and parse(row.frame).protocol == UDP
][:2]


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
            host.plane.xsk.start()
            os.write(self._ready, b"ready")
            os.close(self._ready)
            os.read(self._end, 1)  # Blocks until the test closes the pipe.
            host.plane.xsk.stop()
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
        return dict(self.host.plane.reports.statistics())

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
