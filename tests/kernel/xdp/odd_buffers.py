# SPDX-License-Identifier: BSD-2-Clause
"""Runs an XDP program on a frame with one of the unusual buffer layouts that some drivers use."""

from __future__ import annotations

import ctypes
import os
import struct
from typing import Final

BPF_SYSCALL: Final = 321
PROG_TEST_RUN: Final = 10
OUTPUT_BYTES: Final = 16384
ACTIONS: Final = ("aborted", "drop", "pass", "tx", "redirect")
META_MAX: Final = 216
"""The metadata size that leaves no headroom for outer headers.

Together with `struct xdp_frame`, it uses up all the headroom that a test run provides.
"""


def run_with_layout(
    program: int, frame: bytes, ifindex: int, linear: int | None = None, meta: int = 0
) -> tuple[str, bytes]:
    """Runs the program with BPF_PROG_TEST_RUN, and returns the XDP action and the output frame.

    Args:
        linear: the number of bytes in the first buffer, or None for the whole frame.
        meta: the number of metadata bytes that a driver has placed before the frame.

    Source: `struct xdp_md` as context, bpf_prog_test_run_xdp() of Linux 6.18.
    """
    size = meta + len(frame)
    data = ctypes.create_string_buffer(bytes(meta) + frame, size)
    out = ctypes.create_string_buffer(OUTPUT_BYTES)
    end = size if linear is None else meta + linear
    context = ctypes.create_string_buffer(struct.pack("=6I", meta, end, 0, ifindex, 0, 0), 24)
    attributes = ctypes.create_string_buffer(
        struct.pack(
            "=IIIIQQIIIIQQ",
            program, 0, size, OUTPUT_BYTES, ctypes.addressof(data), ctypes.addressof(out),
            1, 0, 24, 0, ctypes.addressof(context), 0,
        ),
        128,
    )  # fmt: skip
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.syscall(BPF_SYSCALL, PROG_TEST_RUN, attributes, 80):
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    action, written = (struct.unpack_from("=I", attributes, at)[0] for at in (4, 12))
    return ACTIONS[action], out.raw[:written]
