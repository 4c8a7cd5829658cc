# SPDX-License-Identifier: BSD-2-Clause
"""Waits for a blocked signal, with a timeout."""

from __future__ import annotations

import ctypes
import struct
from collections.abc import Iterable
from typing import Final, NamedTuple

from pyxdp_gossip.units import NS_PER_S

SIGSET_BYTES: Final = 128
SIGINFO: Final = struct.Struct("=i4xi4xiI104x")  # The fields of `Received` in a 64-bit siginfo_t.
TIMESPEC: Final = struct.Struct("=qq")
_libc = ctypes.CDLL(None)


class Received(NamedTuple):
    """A signal. If `code` is positive, it comes from the kernel and has no sender."""

    number: int
    code: int
    pid: int
    uid: int


def wait_for_signal(signals: Iterable[int], timeout_s: float) -> Received | None:
    """Returns one of the signals, or None after the timeout or a pause of this process.

    `signal.sigtimedwait` returns uninitialised memory if the process is paused beyond the timeout,
    as by SIGSTOP or `docker pause`. That memory can look like any signal.
    """
    mask = sum({1 << number - 1 for number in signals}).to_bytes(SIGSET_BYTES, "little")
    timeout = TIMESPEC.pack(*divmod(round(timeout_s * NS_PER_S), NS_PER_S))
    info = ctypes.create_string_buffer(SIGINFO.size)
    return Received(*SIGINFO.unpack(info)) if _libc.sigtimedwait(mask, info, timeout) > 0 else None
