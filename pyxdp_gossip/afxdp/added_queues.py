# SPDX-License-Identifier: BSD-2-Clause
"""Handles the RX queues that virtio_net adds for an XDP program, and others that cannot send."""

from __future__ import annotations

import socket
import warnings
from collections.abc import Collection
from contextlib import ExitStack

from pyxdp_gossip.linux import netlink


def warn_of_added_queues(link: netlink.Link, rx_queues: int, opened: Collection[int] = ()) -> None:
    """Warns if attaching a program has raised the RX queues to `rx_queues`, and some are unused."""
    if missing := [queue for queue in range(link.rx_queues, rx_queues) if queue not in opened]:
        warnings.warn(
            f"{link.name} has added the RX queues {missing} for the XDP program, and their packets "
            "bypass AF_XDP: open a socket on each, as XskSockets.open() does by default",
            RuntimeWarning, 3,
        )  # fmt: skip


def open_relay(link: netlink.Link, queue: int) -> socket.socket | None:
    """Returns a packet socket for csrc/io/tx_relay.h, or warns if a sandbox forbids one.

    The socket uses the qdisc, because with PACKET_QDISC_BYPASS a full TX queue would drop frames.
    """
    try:
        with ExitStack() as undo:
            relay = undo.enter_context(socket.socket(socket.AF_PACKET, socket.SOCK_RAW))
            relay.bind((link.name, 0))  # With protocol 0, it receives no packets.
            undo.pop_all()
    except OSError as error:
        warnings.warn(
            f"{link.name} has no TX queue {queue}, so this socket can only receive; to send, use "
            f"a lower queue, or allow AF_PACKET sockets ({error.strerror})",
            RuntimeWarning, 4,
        )  # fmt: skip
        return None
    return relay
