# SPDX-License-Identifier: BSD-2-Clause
"""Finds the threads that work for a forwarder, and the mode of its socket."""

from __future__ import annotations

import ctypes
import os
import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

from bench.harness.threads import napi_threads_of, threads_of
from bench.harness.world import inside
from bench.nic.ports import threaded_switch

AF_XDP, SOL_XDP, XDP_OPTIONS, XDP_OPTIONS_ZEROCOPY = 44, 283, 8, 1
PIDFD_OPEN, PIDFD_GETFD = 434, 438  # A Python that was built for old kernels lacks `pidfd_open`.

_libc = ctypes.CDLL(None, use_errno=True)


@contextmanager
def napi_threads(namespace: str, device: str, cpu: int) -> Iterator[list[int]]:
    """Runs a port's driver and XDP program in kernel threads on one CPU, and yields their ids.

    In a softirq, that time would be charged to whichever thread it interrupts. Call this after the
    program is attached and the socket is bound, because many drivers then replace their threads.
    """
    with ExitStack() as stack:
        with inside(namespace):
            switch = stack.enter_context(threaded_switch(device))
        stack.callback(switch.write_text, switch.read_text())
        switch.write_text("1")
        found = napi_threads_of(device)
        for thread in found:
            os.sched_setaffinity(thread, {cpu})
        yield found


def forwarder_threads(pid: int | None, device: str) -> list[int]:
    """Returns the threads of a process, or with None those of our AF_XDP loops."""
    if pid:
        return threads_of(pid)
    loops = (thread for thread in threading.enumerate() if thread.name.startswith(f"xg-{device}-"))
    return [thread.native_id for thread in loops if thread.native_id]


def socket_mode(pid: int) -> str | None:
    """Returns the mode that the kernel reports for a process's AF_XDP socket, or None."""
    with ExitStack() as stack:
        process = _libc.syscall(PIDFD_OPEN, pid, 0)
        stack.callback(os.close, process)
        for name in os.listdir(f"/proc/{pid}/fd"):
            with suppress(OSError):  # The descriptor was closed, or is another kind of socket.
                if not os.readlink(f"/proc/{pid}/fd/{name}").startswith("socket:"):
                    continue
                copy = _libc.syscall(PIDFD_GETFD, process, int(name), 0)
                if copy < 0:
                    continue
                # Python cannot detect the family, because AF_XDP has no getsockname().
                with socket.socket(AF_XDP, socket.SOCK_RAW, 0, copy) as found:
                    options = found.getsockopt(SOL_XDP, XDP_OPTIONS)
                return "zero-copy" if options & XDP_OPTIONS_ZEROCOPY else "copy"
    return None
