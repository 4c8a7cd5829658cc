# SPDX-License-Identifier: BSD-2-Clause
"""Binds an AF_XDP socket to a queue through libxdp, in the best mode that the kernel accepts.

A bind tries zero-copy before copy mode, and in each mode multi-buffer frames before single ones.
Each attempt is repeated while the kernel still holds the queue of a socket that has just closed.
"""

from __future__ import annotations

import errno
import os
import time
import weakref
from typing import Any, Final

from pyxdp_gossip._native import BUFFERS_MAX
from pyxdp_gossip.afxdp.multi_buffer import MultiBufferMode, needs_multi_buffer
from pyxdp_gossip.afxdp.umem import (
    HINTS,
    LIBXDP,
    WHOLE_KIB_DRIVERS,
    QueueId,
    Registration,
    Umem,
    mtu_error,
    ring_size,
)
from pyxdp_gossip.afxdp.xsk_types import RingAddresses
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.bpf import failures
from pyxdp_gossip.linux.bpf.libxdp import ffi, lib
from pyxdp_gossip.linux.descriptors.closing import Closing

MODES: Final = ("auto", "zero-copy", "copy", "skb")
QUEUE_MAX: Final = (1 << 32) - 1

# How long a bind is retried while the queue is busy (EBUSY). The kernel releases a closed socket's
# queue asynchronously, after close() has returned.
QUEUE_RELEASE_S: Final = 1.0
QUEUE_POLL_S: Final = 0.005

# These bind errors mean that the driver lacks zero-copy, so "auto" falls back to copy mode.
NO_ZERO_COPY_ERRNOS: Final = frozenset((errno.EOPNOTSUPP, errno.EINVAL, errno.ENOENT))


def address_of(struct: Any) -> int:
    """Returns the memory address of a cffi struct."""
    return int(ffi.cast("uintptr_t", struct))


class XskBinding(Closing):
    """The part of `XskSocket` that creates and deletes libxdp's socket. It has the same arguments.

    It is a base class, because the Umem must be able to close the socket as soon as it is bound.
    """

    fd = -1
    mode = ""  # Another thread may close the Umem, and so the socket, during the constructor.
    buffers = 1
    _handle: Any = None
    _need_wakeup_flag: int = lib.XDP_USE_NEED_WAKEUP

    def __init__(
        self,
        umem: Umem,
        interface: str,
        queue: int,
        *,
        mode: str,
        rx_size: int,
        tx_size: int,
        fill_size: int,
        completion_size: int,
        any_mtu: bool,
        several_buffers: MultiBufferMode,
    ) -> None:
        if mode not in MODES:
            raise ValueError(f"mode is {mode!r}, expected one of {', '.join(MODES)}")
        if not 0 <= queue <= QUEUE_MAX:
            raise ValueError(f"queue is {queue}, expected 0 or more")
        self._rx_size = ring_size("rx_size", rx_size)
        self._tx_size = ring_size("tx_size", tx_size)
        self._fill_size = ring_size("fill_size", fill_size)
        self._completion_size = ring_size("completion_size", completion_size)
        self.interface = interface
        self.queue = queue
        self._umem = umem
        self._link = netlink.link(interface)
        self._queue_id: QueueId = (self._link.index, queue)
        problem = mtu_error(umem, interface, self._link.mtu)
        if problem and not any_mtu:
            raise problem
        whole_kib = self._link.kind in WHOLE_KIB_DRIVERS
        broken = whole_kib and mtu_error(umem, interface, self._link.mtu, whole_kib)
        if broken and mode == "zero-copy":
            raise broken
        self._multi_buffer = several_buffers
        self._bind_first_possible("copy" if broken and mode == "auto" else mode)

    def _release_wait_s(self) -> float:
        return QUEUE_RELEASE_S

    def _bind_first_possible(self, mode: str) -> None:
        deadline = time.monotonic() + self._release_wait_s()
        for attempt in ("zero-copy", "copy") if mode == "auto" else (mode,):
            for sg_flag in self._bind_flags(attempt):
                code = self._try_bind(mode, attempt, sg_flag)
                while code == errno.EBUSY and time.monotonic() < deadline:
                    time.sleep(QUEUE_POLL_S)
                    code = self._try_bind(mode, attempt, sg_flag)
                if code == 0:
                    return
            shared = self._umem.shared
            if attempt != "zero-copy" or shared or code not in NO_ZERO_COPY_ERRNOS:
                break
        raise self._bind_error(attempt, code)

    def _bind_flags(self, attempt: str) -> tuple[int, ...]:
        """Returns the bind flags to try, in order of preference."""
        zero_copy, mtu, size = attempt == "zero-copy", self._link.mtu, self._umem.frame_size
        multi_buffer = needs_multi_buffer(self._multi_buffer, zero_copy, mtu, size)
        return (lib.XDP_USE_SG, 0) if multi_buffer else (0,)

    def _try_bind(self, mode: str, attempt: str, sg_flag: int) -> int:
        """Tries to bind once, and returns 0 or the errno.

        A failed bind leaves libxdp's UMEM in a state that depends on the libxdp version, so each
        attempt registers the UMEM again. If other sockets use the UMEM, the existing registration
        is kept.
        """
        with self._umem.registered(self._fill_size, self._completion_size) as registration:
            self._check_conflicts(registration, mode)
            return self._bind(registration, attempt, sg_flag)

    def _check_conflicts(self, registration: Registration, mode: str) -> None:
        """Rejects a busy queue or a conflicting mode.

        libxdp would silently accept such a bind, and would return invalid rings.
        """
        if self._queue_id in registration.sockets:
            raise HostError(
                f"{self.interface}, queue {self.queue} is busy: it already has a socket of this "
                "Umem"
            )
        if self._queue_id == registration.first:
            raise HostError(
                f"{self.interface}, queue {self.queue} is busy: the Umem's first socket used this "
                "queue, and the kernel releases it only after all of the Umem's sockets are closed"
            )
        umem_mode = "zero-copy" if registration.zero_copy else "copy"
        wanted = "copy" if mode == "skb" else mode
        if registration.first is not None and wanted not in ("auto", umem_mode):
            raise ValueError(f'mode is {mode!r}, but the Umem\'s other sockets use "{umem_mode}"')

    def _bind(self, registration: Registration, attempt: str, sg_flag: int) -> int:
        """Creates and binds the socket, and returns 0 or the errno."""
        flags = sg_flag | (lib.XDP_ZEROCOPY if attempt == "zero-copy" else lib.XDP_COPY)
        fill, completion = registration.rings()
        rx, tx = ffi.new("struct xsk_ring_cons *"), ffi.new("struct xsk_ring_prod *")
        handle = ffi.new("struct xsk_socket **")
        rc: int = lib.xg_socket_create(
            handle, os.fsencode(self.interface), self.queue, registration.handle,
            rx, tx, fill, completion, self._rx_size, self._tx_size, flags | self._need_wakeup_flag,
        )  # fmt: skip
        if rc:  # libxdp 1.5.0 to 1.5.2 returns the errno as a positive number.
            return abs(rc)
        self._handle = handle[0]
        # Keep a reference to the structs, because cffi would otherwise free them.
        self._structs = fill, completion, rx, tx
        self.addresses = RingAddresses(
            fill=address_of(fill),
            completion=address_of(completion),
            rx=address_of(rx),
            tx=address_of(tx),
        )
        self.fd = int(lib.xsk_socket__fd(self._handle))
        os.set_inheritable(self.fd, False)  # A child that inherits it would keep the queue busy.
        registration.sockets[self._queue_id] = weakref.ref(self)
        if registration.first is None:
            registration.first = self._queue_id
            registration.zero_copy = lib.xg_socket_is_zero_copy(self.fd) == 1
            registration.multi_buffer = bool(sg_flag)
        self.buffers = BUFFERS_MAX if registration.multi_buffer else 1
        return 0

    def _bind_error(self, attempt: str, code: int) -> HostError:
        what = f"cannot bind an AF_XDP socket to {self.interface}, queue {self.queue} ({attempt})"
        if code == errno.EINVAL and self.queue >= self._link.rx_queues:
            count = self._link.rx_queues
            return HostError(f"{what}: no such queue, expected 0..{count - 1}")
        return failures.system_error(what, code, HINTS)

    def _verify_mode(self, wanted: str) -> str:
        zero_copy = lib.xg_socket_is_zero_copy(self.fd)
        if zero_copy < 0:
            what = f"cannot read the options of the AF_XDP socket on {self.interface}"
            raise failures.system_error(what, -zero_copy, HINTS)
        picked = "zero-copy" if zero_copy else "copy"
        if wanted == "skb" and picked == "copy":
            return "skb"
        if wanted not in ("auto", picked):
            raise HostError(
                f"{self.interface}: requested {wanted} mode, but the kernel chose {picked}"
            )
        return picked

    def _unbind(self) -> None:
        handle, self._handle, self.fd = self._handle, None, -1
        with LIBXDP:
            lib.xsk_socket__delete(handle)
            self._umem.release(self._queue_id)
