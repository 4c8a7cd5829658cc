# SPDX-License-Identifier: BSD-2-Clause
"""Runs one UMEM, one AF_XDP socket and one loop thread for each RX queue of an interface."""

from __future__ import annotations

import contextlib
import errno
import math
import os
import threading
import time
from collections.abc import Callable, Sequence
from typing import Final, Protocol

from pyxdp_gossip.afxdp import affinity
from pyxdp_gossip.afxdp.busy_poll import prefer_busy_polling
from pyxdp_gossip.afxdp.umem import Umem
from pyxdp_gossip.afxdp.xsk import XskSocket
from pyxdp_gossip.afxdp.xsk_binding import QUEUE_RELEASE_S
from pyxdp_gossip.agent.dataplane.loops.loop_socket import LoopSocket, LoopUmem, SocketPlan
from pyxdp_gossip.linux.bpf.libbpf import BpfMap
from pyxdp_gossip.linux.descriptors.closer import Closer

# The longest wait for a loop's thread to end. A loop normally finishes within half a second
# (XG_LOOP_DRAIN_MS).
JOIN_TIMEOUT_S: Final = 5.0


class Loop(Protocol):
    """The methods of `_native.XskLoop` that `LoopThreads` uses."""

    def run(self) -> None:
        """Forwards frames until `stop` is called."""

    def revoke_credit(self) -> None:
        """Stops the XDP program from redirecting further frames to this loop."""

    def stop(self) -> None:
        """Makes `run` finish and return."""

    def frames(self) -> tuple[int, int, int]:
        """Returns how many frames are free, held by the kernel for RX, and held by it for TX."""

    def close(self) -> None:
        """Drops the loop's references to the rings. Call it before the rings are freed."""


MakeLoop = Callable[[int, XskSocket, Umem, int], Loop]
"""Creates a loop from a queue number, a socket, a UMEM and the frames reserved for the driver."""


class NoRedirectError(Exception):
    """The driver does not deliver the frames that the XDP program redirects to AF_XDP sockets."""

    def __str__(self) -> str:
        return "its AF_XDP socket receives no frames"


class _QueueLoop:
    """The UMEM, socket and loop of one RX queue, and the thread that runs the loop."""

    def __init__(
        self, name: str, umem: Umem, socket: XskSocket, loop: Loop, cpu: int | None
    ) -> None:
        self._cpu = cpu
        self.umem = umem
        self.socket = socket
        self.number = socket.queue
        self.loop = loop
        self.failure: Exception | None = None
        self.thread = threading.Thread(target=self._run, name=name, daemon=True)

    def release(self, later: contextlib.ExitStack) -> None:
        """Releases the loop, and leaves the socket and the UMEM to `later`.

        If the thread is still running, it uses the memory of all three, so that memory stays
        allocated until the process ends.
        """
        if self.thread.is_alive():
            return
        later.push(self.umem)
        later.push(self.socket)
        with contextlib.closing(self.loop):
            self.loop.frames()  # This raises if the frame counts do not add up, which is a bug.

    def _run(self) -> None:
        try:
            if self._cpu is not None:
                affinity.pin_this_thread(self._cpu)
            self.loop.run()
        except Exception as error:  # `LoopThreads.failures` has the error for the agent's thread.
            gets_no_frames = isinstance(error, OSError) and error.errno == errno.ENODATA
            self.failure = NoRedirectError() if gets_no_frames else error
            self.loop.revoke_credit()


class LoopThreads:
    """Owns the sockets and loops of one interface, from `open()` to `close()`.

    The XDP program forwards the frames of each queue that has no running loop.

    Args:
        interface: the interface's name. An XDP program that redirects to `xsks` must be attached.
        queues: the number of queues that can both receive and send; queues 0..n-1 get a loop. A
            queue that cannot send gets no loop, because the loop would lose the frames.
        plan: the mode and the sizes of all sockets.
        xsks: the XSKMAP.
        make_loop: creates the loop of a queue. Once the loop exists, the XDP program may redirect
            frames to it.
        closer: closes the sockets of stopped loops. Wait for it before their queues are reused.
        cpus: the CPUs to which the loops are pinned, round-robin by queue number. If it is empty,
            the loops are not pinned.
        busy_poll: whether the sockets prefer busy polling. `make_loop` must create the loops with
            the same setting.

    Attributes:
        interface, plan: the arguments. The caller updates `interface` after a renaming.
        pending: the numbers of the queues that still need a loop, in the order of `open`.
    """

    def __init__(
        self, interface: str, queues: int, plan: SocketPlan, xsks: BpfMap, make_loop: MakeLoop,
        closer: Closer, *, cpus: Sequence[int] = (), busy_poll: bool = False,
    ) -> None:  # fmt: skip
        self.interface = interface
        self.plan = plan
        self._cpus = tuple(cpus)
        self._busy_poll = busy_poll
        self._queue_count = min(queues, xsks.max_entries)
        self.pending = list(range(self._queue_count))
        self._xsks, self._closer = xsks, closer
        self._make_loop = make_loop
        self._queues: list[_QueueLoop] = []
        self._pid = os.getpid()

    @property
    def running(self) -> int:
        """The number of loops that run."""
        return sum(queue.failure is None for queue in self._queues)

    @property
    def failures(self) -> dict[int, Exception]:
        """The errors with which loops have ended, by queue number. Such a loop is not restarted."""
        return {queue.number: queue.failure for queue in self._queues if queue.failure}

    def open(self, budget_s: float = math.inf, wait_s: float = QUEUE_RELEASE_S) -> None:
        """Binds the sockets of the pending queues, and starts their loops.

        Args:
            budget_s: after this time no further queue is opened. At least one is tried.
            wait_s: how long a bind waits for the kernel to release a closed socket's queue.

        Raises:
            HostError: a socket could not be created in this mode, or the process may not run on one
                of the CPUs. The other loops keep running, and the next call tries this queue last.
        """
        deadline = time.monotonic() + budget_s
        affinity.check_cpus(self._cpus)
        node = affinity.device_numa_node(self.interface)
        while self.pending:
            number = self.pending.pop(0)
            try:
                self._open_queue(number, LoopUmem(self.plan, self._queue_count, node, wait_s))
            except BaseException:
                self.pending.append(number)
                raise
            if time.monotonic() >= deadline:
                return

    def _open_queue(self, number: int, umem: LoopUmem) -> None:
        with contextlib.ExitStack() as stack:
            stack.enter_context(umem)
            socket = stack.enter_context(LoopSocket(umem, self.interface, number))
            if self._busy_poll:
                prefer_busy_polling(socket.fd, self.interface)
            loop = self._make_loop(number, socket, umem, self.plan.driver_frames)
            stack.callback(loop.close)
            cpu = self._cpus[number % len(self._cpus)] if self._cpus else None
            queue = _QueueLoop(f"xg-{self.interface}-{number}", umem, socket, loop, cpu)
            queue.thread.start()
            stack.pop_all()
        try:
            socket.register(self._xsks)
        except BaseException:
            self._stop_queues([queue])
            raise
        self._queues.append(queue)

    def resize(self, queues: int) -> None:
        """Makes new queues pending, and stops the loops of queues that no longer exist.

        The kernel does not let `ethtool -L` remove a queue that has a socket, but a driver's own
        reset can remove such a queue.
        """
        count = min(queues, self._xsks.max_entries)
        kept = [number for number in self.pending if number < count]
        self.pending = [*range(self._queue_count, count), *kept]
        self._queue_count = count
        gone = [queue for queue in self._queues if queue.number >= count]
        self._queues = [queue for queue in self._queues if queue.number < count]
        self._stop_queues(gone)

    def close(self) -> None:
        """Stops the loops, and starts to close the sockets. It is safe to call more than once.

        The XDP program takes over the forwarding at once. Frames that were already redirected to
        the loops are still sent.

        Raises:
            OSError: a loop's frame counts do not add up. Everything is closed nevertheless.
        """
        queues, self._queues, self.pending = self._queues, [], []
        if os.getpid() != self._pid:
            return  # A forked child has neither the threads nor the rings.
        self._stop_queues(queues)

    def _stop_queues(self, queues: Sequence[_QueueLoop]) -> None:
        if not queues:
            return
        sockets = contextlib.ExitStack()
        # The callbacks run in reverse order, and all of them run even if one fails.
        with contextlib.ExitStack() as cleanup:
            cleanup.callback(self._closer.start, sockets.close)
            for queue in queues:
                cleanup.callback(queue.release, sockets)
            for queue in queues:
                cleanup.callback(queue.thread.join, JOIN_TIMEOUT_S)
            for queue in queues:
                cleanup.callback(queue.loop.stop)
                cleanup.callback(queue.socket.unregister)
            for queue in queues:
                cleanup.callback(queue.loop.revoke_credit)
