# SPDX-License-Identifier: BSD-2-Clause
"""Reads the services' TCP connections from the kernel, a few thousand sockets at a time."""

from __future__ import annotations

from collections.abc import Iterator

from pyxdp_gossip.bpf import iterator
from pyxdp_gossip.bpf.libbpf import BpfObject
from pyxdp_gossip.event_records import each_record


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
    reader = iterator.begin(program, "cannot read the TCP sockets (BPF iterator)")
    return map(_without_fillers, iterator.each_part(reader))


def _without_fillers(records: bytes) -> bytes:
    """Removes the empty records that stand for other sockets (csrc/bpf/lib/socket_iter.h)."""
    return b"".join([one for one in each_record(records) if one[0]])
