# SPDX-License-Identifier: BSD-2-Clause
"""Sends frames of many different sessions into a veth from a thread, as fast as the kernel allows.

The preferred method is BPF_PROG_TEST_RUN with live frames, which needs no skb. A kernel may refuse
live frames, even to root. AF_XDP in copy mode then sends the same frames on the same schedule, at
up to about 0.6 Mpps per core.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import os
import signal
import threading
import time
from functools import cache
from typing import Final

from bench.harness import programs
from pyxdp_gossip.linux.bpf.libbpf import BpfObject
from pyxdp_gossip.popbox.namespaces import enter

LIVE, XSK = "live frames", "AF_XDP"
"""The two sending methods, as they are named in a benchmark's rows."""

# The number of live frames per system call. The number is large because each call has 20 ms of
# overhead. A signal ends a call early.
CHUNK: Final = 1 << 26
# The signal that interrupts the sending thread's system call. SIGURG is ignored by default, so a
# late signal does no harm.
INTERRUPT: Final = signal.SIGURG
INTERRUPT_AGAIN_S: Final = 0.05
POLL_S: Final = 0.01


class Sending(ctypes.Structure):
    """Mirrors `struct sending` in bench/csrc/sending.h, which documents the fields."""

    _fields_ = (
        ("sent", ctypes.c_uint64),
        ("interval_ns", ctypes.c_uint64),
        ("due_ns", ctypes.c_uint64),
        ("ifindex", ctypes.c_uint32),
        ("state", ctypes.c_uint32),
        ("shift", ctypes.c_uint32),
        ("first_client", ctypes.c_uint32),
        ("ip_sum", ctypes.c_uint32),
        ("stopping", ctypes.c_uint32),
        ("frame", ctypes.c_uint8 * programs.FRAME6_BYTES),
        ("frame_len", ctypes.c_uint16),
    )


@cache
def send_method() -> str:
    """Returns this machine's sending method: LIVE, or XSK if the kernel refuses live frames.

    Raises:
        OSError: Running live frames failed for a reason other than a missing permission.
    """
    with contextlib.closing(programs.load("traffic")) as traffic:
        try:
            # The sink program drops the test frame.
            programs.run_live(traffic.program_fd("bench_sink_plain"), 1, programs.FRAME_BYTES)
        except PermissionError:
            return XSK
    return LIVE


class Sender:
    """Sends frames from one thread, with its own BPF program and state.

    Args:
        namespace: The full name of the network namespace that has the sending end of the veth.
        traffic: The loaded traffic.bpf.c. It must not be shared with another sender.
        cpu: The CPU to run on. None lets the scheduler choose, which suits a veth with one queue.
        queues: The veth's number of queues. A frame's RX queue is `cpu` modulo `queues`.
    """

    def __init__(
        self, namespace: str, traffic: BpfObject, cpu: int | None = None, queues: int = 1
    ) -> None:
        self._namespace = namespace
        self._cpu = cpu
        self._queue = (cpu or 0) % queues
        self._program = traffic.program_fd("bench_send")
        self._sending = Sending.from_buffer(traffic.maps["sending"].memory())
        self._thread: threading.Thread | None = None
        self._failure: BaseException | None = None
        # Without a handler, the signal would not interrupt a system call.
        signal.signal(INTERRUPT, lambda *_: None)

    def prepare(
        self, ifindex: int, sessions: int, state: int, first_client: int, frame: bytes, ip_sum: int
    ) -> None:
        """Configures the frames to send, and resets `sent` to 0.

        Args:
            ifindex: The sending end of the veth.
            sessions: The number of sessions: a power of two, up to 2^32.
            state: The seed of the generator that picks sessions. Only its low 32 bits are used.
            first_client: The last 32 bits of the first session's address.
            frame: A TCP frame without those bits, the source port and the checksum. Its length is
                FRAME_BYTES for IPv4, and FRAME6_BYTES for IPv6.
            ip_sum: The sum of the 16-bit words of the frame's IPv4 header.
        """
        sending = self._sending
        sending.sent = 0
        sending.due_ns = 0
        sending.ifindex = ifindex
        sending.state = state
        sending.shift = 32 - (sessions.bit_length() - 1)
        sending.first_client = first_client
        sending.ip_sum = ip_sum
        sending.frame[: len(frame)] = frame
        sending.frame_len = len(frame)

    @property
    def sent(self) -> int:
        """The number of frames sent since `prepare`."""
        return int(self._sending.sent)

    @property
    def cpu_s(self) -> float:
        """The CPU time of the sending thread, or 0 while there is no thread."""
        if self._thread is None or self._thread.ident is None:
            return 0.0
        return time.clock_gettime(time.pthread_getcpuclockid(self._thread.ident))

    def start(self, interval_ns: int = 0, method: str | None = None) -> None:
        """Starts sending, with `interval_ns` between two frames, or at full speed if it is 0."""
        self._sending.interval_ns = interval_ns
        self._sending.stopping = 0
        self._failure = None
        self._thread = threading.Thread(target=self._send, args=(method or send_method(),))
        self._thread.start()

    def wait(self, frames: int, timeout_s: float) -> None:
        """Waits until `sent` reaches `frames`, the timeout expires, or the thread fails.

        If the thread failed, `stop` raises its exception.
        """
        deadline = time.monotonic() + timeout_s
        while self.sent < frames and time.monotonic() < deadline:
            if self._thread is None or not self._thread.is_alive():
                return
            time.sleep(POLL_S)

    def stop(self) -> None:
        """Stops the thread and waits for it. If the thread failed, raises its exception."""
        thread, self._thread = self._thread, None
        self._sending.stopping = 1
        # The signal is repeated, because it has no effect if it arrives between two system calls.
        while thread and thread.is_alive():
            signal.pthread_kill(thread.ident or 0, INTERRUPT)
            thread.join(INTERRUPT_AGAIN_S)
        if self._failure:
            raise self._failure

    def _send(self, method: str) -> None:
        try:
            enter(self._namespace)
            if self._cpu is not None:
                os.sched_setaffinity(0, {self._cpu})
            send = self._send_by_xsk if method == XSK else self._send_live
            send()  # This call reports a set-up error even if `stop` came first.
            while not self._sending.stopping:
                send()
        except BaseException as failure:
            self._failure = failure

    def _send_live(self) -> None:
        with contextlib.suppress(InterruptedError):
            programs.run_live(self._program, CHUNK, self._sending.frame_len)

    def _send_by_xsk(self) -> None:
        try:
            programs.run_xsk_sender(self._sending, self._queue)
        except OSError as error:
            # The kernel releases the previous socket's queue later, in a work item (xp_put_pool()).
            if error.errno != errno.EBUSY:
                raise
            time.sleep(POLL_S)
