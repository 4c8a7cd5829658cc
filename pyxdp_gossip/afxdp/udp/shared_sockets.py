# SPDX-License-Identifier: BSD-2-Clause
"""Opens the AF_XDP sockets of an interface once, for all UDP ports of this process."""

from __future__ import annotations

import errno
import os
import sys
import threading
import warnings
import weakref
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import cached_property, partial
from typing import Final

from pyxdp_gossip._native.rings import UdpLeases, UdpQueues
from pyxdp_gossip.afxdp.frame_filter import IpPrefix
from pyxdp_gossip.afxdp.multi_buffer import frame_size_for
from pyxdp_gossip.afxdp.receive_path import ReceivePath
from pyxdp_gossip.afxdp.udp.header_copier import attach_copier
from pyxdp_gossip.afxdp.udp.notifications import (
    open_for_dumps,
    subscribe_to_changes,
    subscribe_to_deletions,
)
from pyxdp_gossip.afxdp.udp.udp_filter import address_keys, make_udp_filter, queue_of
from pyxdp_gossip.afxdp.umem import LIBXDP, default_frames
from pyxdp_gossip.afxdp.xsk import FRAMES_MIN, parts_of
from pyxdp_gossip.afxdp.xsk_binding import MODES
from pyxdp_gossip.afxdp.xsk_sockets import XskSockets, open_filtered, queue_numbers
from pyxdp_gossip.errors import HostError, KernelError
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.bpf.libbpf import BpfMap, BpfObject, possible_cpus
from pyxdp_gossip.linux.descriptors.closer import Closer
from pyxdp_gossip.linux.drivers.quirks import most_added_queues
from pyxdp_gossip.linux.netlink import conntrack
from pyxdp_gossip.linux.netlink.socket import NETLINK_ROUTE, NetlinkSocket

# The default size of all queues' frames together. With the rings and the flow table, they take
# less than 64 MiB.
FRAME_BYTES_MAX: Final = 48 << 20
BYPASS: Final = 1  # See xsk_udp.bpf.c.
TAKEN: Final = (
    "other AF_XDP sockets or another XDP program have it; open all ports in one process with equal "
    "queues=, or give each process its own queues="
)


class UdpFastPath:
    """Owns what the ports of an interface share, and closes it with the last of them.

    Args:
        sockets: one socket for each queue. It is empty if the interface has no fast path.
        has_all_queues: whether no other process is meant to open a queue of the interface.

    Attributes:
        sockets: the argument.
        queues: the rings of the sockets.
        leases: the flow table.
        link_watch: warns of RX queues that were added later, or is None.
    """

    def __init__(self, sockets: XskSockets, *, has_all_queues: bool = False) -> None:
        self.sockets, self._has_all_queues = sockets, has_all_queues
        parts = {sock.queue: parts_of(sock) for sock in sockets}
        first = next(iter(parts.values()), None)
        self._receive_path = first.receive_path if first else None
        self.link_watch = first.link_watch if first else None
        self.queues = UdpQueues({queue: part.frame_pool for queue, part in parts.items()})
        self.leases = self._open_leases(first.link, first.receive_path) if first else UdpLeases()
        self._addresses: BpfMap | None = None
        self._keys: set[bytes] = set()
        self._ports = 0
        self._process = os.getpid()

    def _open_leases(self, link: netlink.Link, path: ReceivePath) -> UdpLeases:
        loaded, queue = BpfObject("udp_header"), self.sockets[0].queue
        path.on_exit(loaded.close)
        try:
            copier = attach_copier(loaded, link.index, queue, path)
        except HostError as error:
            copier = loaded.maps["copier"].memory()
            warnings.warn(f"replies on {link.name} take the stack: {error}", RuntimeWarning, 1)
        self._flows = loaded.maps["flows"]
        changes_fd = self._own(subscribe_to_changes(link.index))
        dumps_fd = self._own(open_for_dumps())
        return UdpLeases(self._flows.memory(), copier, queue, link.index, changes_fd, dumps_fd)

    def watch_deletions(self) -> list[int]:
        """Subscribes to deleted conntrack entries, and returns the descriptors to wait for.

        Whenever any entry of the host ends, the kernel spends 1 µs on the first subscriber, and
        0.2 µs on each further one. So workers with their own queues do not subscribe. Neither does
        a host without conntrack, because nfnetlink_bind() would load the module.
        """
        if self._has_all_queues and self.leases.deletions_fd < 0 and conntrack.is_loaded():
            with suppress(HostError):  # Without nfnetlink, no program can delete an entry.
                self.leases.deletions_fd = self._own(subscribe_to_deletions())
        return [self.leases.deletions_fd] if self.leases.deletions_fd >= 0 else []

    @cached_property
    def lookups_fd(self) -> int:
        """The descriptor by which the ports look up next hops, or -1 without a fast path."""
        return self._own(NetlinkSocket(NETLINK_ROUTE)) if self._receive_path else -1

    def _own(self, opened: NetlinkSocket) -> int:
        """Returns a socket's descriptor, which stays open for as long as the AF_XDP sockets."""
        assert self._receive_path is not None
        self._receive_path.on_exit(opened.close, opened.close)
        return opened.socket.fileno()

    @cached_property
    def _table_index(self) -> int:
        """The flow table's place in the XDP program. It is unique, as a queue has one socket."""
        assert self._receive_path is not None
        tables, index = self._receive_path.maps["tables"], BYPASS + 1 + self.sockets[0].queue
        tables.update(index.to_bytes(4, sys.byteorder), self._flows.fd.to_bytes(4, sys.byteorder))
        return index

    @property
    def is_tracked(self) -> bool:
        """Whether an agent may be learning sessions from the replies on this interface.

        Below a device with generic XDP, such as a VLAN, an agent may start unnoticed.
        """
        path = self._receive_path
        return not path or path.is_generic or not path.is_attached_here

    @property
    def is_open(self) -> bool:
        """Whether another port can use the sockets."""
        return bool(self.sockets) and all(sock.fd >= 0 for sock in self.sockets)

    def adopt_filter(self) -> None:
        """Makes `serving` maintain the XDP program's filter, which must be a `UdpFilter`.

        It removes the ports that a killed process has left on these queues of a shared filter.
        """
        path, queues = self._receive_path, {sock.queue for sock in self.sockets}
        assert path is not None
        self._addresses = addresses = path.maps["addresses"]
        for key in [key for key in addresses.each_key() if queue_of(key) in queues]:
            addresses.delete(key)

    @contextmanager
    def serving(self, port: int, prefixes: Sequence[IpPrefix], is_leased: bool) -> Iterator[None]:
        """Redirects a port's datagrams, or those with a lease, for as long as the context lasts.

        Raises:
            HostError: this process already serves the port, or the kernel refused.
        """
        keys = address_keys([sock.queue for sock in self.sockets], port, prefixes)
        with _lock:
            if keys & self._keys:
                text = f"cannot serve UDP port {port} twice on a queue of {self.sockets.interface}"
                raise KernelError(text, errno.EADDRINUSE)
            self._keys |= keys
            self._ports += 1
        try:
            if self._addresses:
                value = bytes([self._table_index if is_leased else BYPASS])
                for key in keys:
                    self._addresses.update(key, value)
            yield
        finally:
            self._release(port, keys)

    def _release(self, port: int, keys: set[bytes]) -> None:
        with _lock:
            self._keys -= keys
            self._ports -= 1
            if self._addresses and self.is_open and os.getpid() == self._process:
                for key in keys:
                    self._addresses.delete(key)
                self.leases.end_port(port)
            self.close_if_unused()

    def close_if_unused(self) -> None:
        """Closes the sockets, unless they serve a port. The caller holds this module's lock.

        Copies of their descriptors make the kernel's waits overlap.
        """
        if self._ports:
            return
        sockets, closer = self.sockets, Closer()
        self.leases.close()
        path = self._receive_path if self.is_open and len(sockets) > 1 else None
        # A driver releases zero-copy queues one at a time, and Python starts no thread at its end.
        if path is None or sockets.mode == "zero-copy" or sys.is_finalizing():
            sockets.close()
            return
        copies: list[int] = []
        with path, LIBXDP:  # The program outlasts the sockets, and no fork inherits a copy.
            try:
                with sockets, suppress(OSError):
                    copies.extend(os.dup(sock.fd) for sock in sockets)
            finally:
                for fd in copies:
                    closer.start(partial(os.close, fd))
                closer.wait()


# A signal handler or the garbage collector may close a port in the thread that holds this lock.
_lock = threading.RLock()
_open_paths: weakref.WeakValueDictionary[object, UdpFastPath] = weakref.WeakValueDictionary()
os.register_at_fork(after_in_child=_lock._at_fork_reinit)  # type: ignore[attr-defined]


@contextmanager
def fast_path_of(
    link: netlink.Link, queues: Iterable[int] | None, mode: str, frames: int | None
) -> Iterator[UdpFastPath]:
    """Yields this process's sockets on these queues, and opens them if necessary.

    Add the port within the context, so that no other thread closes the sockets in between.

    Raises:
        ValueError: an argument is out of range, or `mode` differs from that of the open sockets.
        HostError: the kernel refused.
    """
    if mode not in MODES:
        raise ValueError(f"mode is {mode!r}, expected one of {', '.join(MODES)}")
    numbers = None if queues is None else tuple(queue_numbers(link, queues))
    key = netlink.netns_cookie(), link.index, numbers
    with _lock:
        path = _open_paths.get(key)
        if path is None or not path.is_open:
            path = _open_paths[key] = _open(link, numbers, mode, frames)
        elif mode not in ("auto", path.sockets.mode):
            used = path.sockets.mode
            raise ValueError(f'mode is {mode!r}, but the other ports on {link.name} use "{used}"')
        try:
            yield path
        finally:
            path.close_if_unused()


def _open(
    link: netlink.Link, queues: Sequence[int] | None, mode: str, frames: int | None
) -> UdpFastPath:
    """Opens the sockets. If the caller made no choice, the stack may serve the port alone."""
    if frames is None and mode != "zero-copy":  # A zero-copy queue needs frames for its whole ring.
        size, count = frame_size_for(link.mtu), len(queue_numbers(link, queues))
        count += most_added_queues(link, possible_cpus()) if queues is None else 0
        frames = max(FRAMES_MIN, min(default_frames(size, count), FRAME_BYTES_MAX // size // count))
    obstacle = "it is not an Ethernet device"
    if any(link.mac):
        try:
            sockets = open_filtered(link, make_udp_filter(link), queues, mode, frames)
        except KernelError as error:
            if error.code not in (errno.EBUSY, errno.EEXIST, errno.EOPNOTSUPP):
                raise
            obstacle = str(error) if error.code == errno.EOPNOTSUPP else TAKEN
        else:
            with ExitStack() as undo:
                path = UdpFastPath(undo.enter_context(sockets), has_all_queues=queues is None)
                path.adopt_filter()
                undo.pop_all()
            return path
    if queues is not None or mode != "auto":
        raise HostError(f"cannot use AF_XDP on {link.name}: {obstacle}")
    warnings.warn(f"only an ordinary socket serves {link.name}: {obstacle}", RuntimeWarning, 1)
    return UdpFastPath(XskSockets())
