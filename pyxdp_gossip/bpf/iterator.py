# SPDX-License-Identifier: BSD-2-Clause
"""Runs a BPF iterator over all kernel objects of one kind, and reads its output."""

from __future__ import annotations

import io
import os
from collections.abc import Iterator
from typing import Final

from pyxdp_gossip.bpf.failures import checked
from pyxdp_gossip.bpf.libxdp import lib

READ_BYTES: Final = 1 << 16


def begin(program_fd: int, what: str) -> io.FileIO:
    """Creates an iterator without running it. Pass the result to `each_part()`.

    A socket iterator covers the network namespace of the thread that calls this function.

    Args:
        program_fd: The descriptor of a loaded `iter/...` program.
        what: The description of the operation, for error messages.

    Raises:
        HostError: The kernel does not support this iterator.
    """
    lib.xg_clear_message()
    link = checked(what, lib.xg_link_create(program_fd, 0, lib.BPF_TRACE_ITER, 0))
    try:
        return io.FileIO(checked(what, lib.bpf_iter_create(link)))
    finally:
        os.close(link)


def each_part(reader: io.FileIO) -> Iterator[bytes]:
    """Runs and closes the iterator, and yields its program's output. Works in any thread."""
    with reader:
        # The kernel ends a read with EAGAIN after it has visited a million objects without output.
        # `read` then returns None, and the next read continues from there.
        while (part := reader.read(READ_BYTES)) != b"":
            yield part or b""
