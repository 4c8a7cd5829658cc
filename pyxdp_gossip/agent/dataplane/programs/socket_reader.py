# SPDX-License-Identifier: BSD-2-Clause
"""Reads the services' TCP connections from the kernel, a few thousand sockets at a time."""

from __future__ import annotations

import io
import os
from collections.abc import Iterator
from typing import Final

from pyxdp_gossip.event_records import each_record
from pyxdp_gossip.linux.bpf.failures import checked
from pyxdp_gossip.linux.bpf.libbpf import BpfObject
from pyxdp_gossip.linux.bpf.libxdp import lib

READ_BYTES: Final = 1 << 16


def read_sockets(sessions: BpfObject) -> Iterator[bytes]:
    """Returns an iterator over arrays of OPEN records (`struct xg_event`), which may be empty.

    The sockets are those of the calling thread's network namespace, but any thread may iterate. The
    kernel reads them only as the iteration proceeds, so each array is current when it is yielded. A
    socket that opens or closes during the iteration may or may not be included.

    A record's `needs_polling` is 1 if the sockops program will not report that socket's close.

    Args:
        sessions: The BPF object of the sockops program.

    Raises:
        HostError: The kernel rejected the iterator.
    """
    program = sessions.program_fd("xg_read_sockets")
    what = "cannot read the TCP sockets (BPF iterator)"
    lib.xg_clear_message()
    link = checked(what, lib.xg_link_create(program, 0, lib.BPF_TRACE_ITER, 0))
    try:
        return _records(io.FileIO(checked(what, lib.bpf_iter_create(link))))
    finally:
        os.close(link)


def _records(reader: io.FileIO) -> Iterator[bytes]:
    with reader:
        # The kernel ends a read with EAGAIN after it has visited a million objects without output.
        # `read` then returns None, and the next read continues from there.
        while (part := reader.read(READ_BYTES)) != b"":
            # Empty records stand for other sockets (csrc/bpf/lib/socket_iter.h).
            yield b"".join([record for record in each_record(part or b"") if record[0]])
