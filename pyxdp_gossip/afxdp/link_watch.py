# SPDX-License-Identifier: BSD-2-Clause
"""Warns when open sockets miss frames: on new or unread queues, or because of their length."""

from __future__ import annotations

import socket
import time
import warnings
from contextlib import suppress
from dataclasses import replace
from shlex import quote
from typing import Final, NamedTuple

from pyxdp_gossip._native.rings import FramePool, has_dropped_long_frames, mtu_and_rx_queues
from pyxdp_gossip.afxdp.loop_waiter import CHECK_INTERVAL_S
from pyxdp_gossip.afxdp.receive_path import ReceivePath
from pyxdp_gossip.afxdp.umem import L2_MAX
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.drivers.socket_losses import DISABLE_GRO

REOPEN: Final = "close this program's AF_XDP sockets and open them again"


class Watched(NamedTuple):
    """A socket. `capacity` is the longest frame that it receives, or 0 with XDP_USE_SG."""

    fd: int
    pool: FramePool
    capacity: int


class LinkWatch:
    """Watches the sockets of one `open()` call, and their interface.

    While nothing changes, a check releases the GIL once, however many sockets there are.

    Args:
        path: None if the sockets only send.
        has_all_queues: whether the program expects the frames of all RX queues.
    """

    def __init__(
        self, link: netlink.Link, path: ReceivePath | None, *, has_all_queues: bool = False
    ) -> None:
        self._link, self._path, self._has_all_queues = link, path, has_all_queues
        self._rx_queues = path.rx_queues if path else 0
        self._sockets: dict[int, Watched] = {}
        # This socket keeps the queries in the interface's namespace, whichever thread runs them.
        self._control: socket.socket | None = None
        self._reported: set[str] = set()
        self._unread: set[int] = set()
        self._due_at = 0.0

    def add(self, queue: int, watched: Watched) -> None:
        """Starts to watch a socket."""
        self._control = self._control or socket.socket(type=socket.SOCK_DGRAM)
        self._sockets[queue] = watched
        watched.pool.mtu = self._link.mtu

    def remove(self, queue: int) -> None:
        """Stops watching a socket. The watch ends with the last one."""
        self._sockets.pop(queue, None)
        if self._control and not self._sockets:
            self._control.close()

    def check_if_due(self) -> None:
        """Runs all checks, at most once in CHECK_INTERVAL_S."""
        if (now := time.monotonic()) >= self._due_at:
            self._due_at = now + CHECK_INTERVAL_S
            self.check_link()
            for watched in self._sockets.copy().values():  # Another thread may close a socket.
                self.check_sent(watched.pool)
                self._check_received(watched)
            self._check_unread()

    def check_link(self) -> None:
        """Follows the MTU, and warns about each increase of the number of queues."""
        assert self._control is not None
        mtu, queues = mtu_and_rx_queues(self._control.fileno(), self._link.index)
        if mtu and mtu != self._link.mtu:
            self._on_mtu_changed(mtu)
        if self._has_all_queues and queues > self._rx_queues:
            before, self._rx_queues = self._rx_queues, queues
            warnings.warn(
                f"{self._link.name} now has {queues} RX queues instead of {before}, so packets on "
                f"the new queues bypass AF_XDP; {REOPEN}",
                RuntimeWarning, 2,
            )  # fmt: skip

    def check_sent(self, pool: FramePool) -> None:
        """Warns if a socket has sent a packet that exceeds the current MTU."""
        length, pool.oversized_len = pool.oversized_len, 0
        if not length or "sent" in self._reported:
            return
        self.check_link()
        name, mtu = self._link.name, self._link.mtu
        if length > mtu:
            self._warn_once(
                "sent",
                f"a packet of {length} bytes exceeds the MTU of {name}, so the link may drop it: "
                f"send at most {mtu} bytes (pass mtu={mtu} to a header template), or run "
                f"`ip link set {quote(name)} mtu {length}`",
            )

    def _check_received(self, watched: Watched) -> None:
        if not (watched.capacity and has_dropped_long_frames(watched.fd)):
            return
        if self._link.mtu + L2_MAX > watched.capacity:
            remedy = f"lower the MTU to {watched.capacity - L2_MAX}"
        else:
            remedy = f"run `{DISABLE_GRO.format(name='NIC')}` for each NIC that receives them"
        what = f"AF_XDP on {self._link.name} drops frames above {watched.capacity} bytes"
        self._warn_once("received", f"{what}: {remedy}")

    def _check_unread(self) -> None:
        """Warns of queues whose first packets have waited since the previous check."""
        unread = {queue for queue, each in self._sockets.copy().items() if each.pool.is_unread}
        neglected, self._unread = sorted(unread & self._unread), unread
        if neglected and len(unread) < len(self._sockets):
            self._warn_once(
                "unread",
                f"no thread receives the packets on the queues {neglected} of {self._link.name}: a "
                f"thread pool needs one thread for each of the {len(self._sockets)} sockets",
            )

    def _on_mtu_changed(self, mtu: int) -> None:
        self._link = link = replace(self._link, mtu=mtu)
        sockets = self._sockets.copy().values()
        for watched in sockets:
            watched.pool.mtu = mtu
        if not self._path or self._path.has_fallback:
            return
        if any(0 < watched.capacity < mtu + L2_MAX for watched in sockets):
            what = f"the MTU of {link.name} is now {mtu}, so AF_XDP drops its longest frames"
            self._warn_once("received", f"{what}; {REOPEN}")
        with suppress(HostError):  # A failed query must not end the program.
            self._warn_once("headers", self._path.blind_filter(link))

    def _warn_once(self, cause: str, text: str) -> None:
        if text and cause not in self._reported:
            self._reported.add(cause)
            warnings.warn(text, RuntimeWarning, 2)
