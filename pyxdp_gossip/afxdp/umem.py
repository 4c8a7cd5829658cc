# SPDX-License-Identifier: BSD-2-Clause
"""Allocates the frame memory of AF_XDP sockets (the UMEM), and registers it with the kernel."""

from __future__ import annotations

import contextlib
import errno
import mmap
import os
import resource
import threading
import time
import weakref
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from shlex import quote
from typing import Any, Final, Protocol

from pyxdp_gossip._native.rings import FORKED
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux.bpf import failures
from pyxdp_gossip.linux.bpf.libxdp import ffi, lib
from pyxdp_gossip.linux.bpf.privileges import CAP_IPC_LOCK, thread_capabilities
from pyxdp_gossip.linux.descriptors.closing import Closing

# The valid frame sizes in bytes. The kernel requires a power of two of at most one page.
FRAME_SIZES: Final = (2048, 4096)
FRAMES_MAX: Final = 1 << 20
NUMA_NODES_MAX: Final = 1024  # The kernel's limit on NUMA nodes (CONFIG_NODES_SHIFT).
RING_MAX: Final = 1 << 16
L2_MAX: Final = 22  # The bytes of an Ethernet header with two VLAN tags.
RX_HEADROOM: Final = 256  # The kernel leaves XDP_PACKET_HEADROOM free in front of each packet.
KIB: Final = 1024
# The NICs of these drivers round the size of a receive buffer down to whole KiB, so only 1024 of
# the 1792 usable bytes in a 2048-byte frame remain. In zero-copy mode igb and igc then split longer
# packets, and ixgbe's 82599 drops them. Source: igb_setup_srrctl(), IGC_SRRCTL_BSIZEPKT and
# ixgbe_configure_srrctl() in Linux 7.3.
WHOLE_KIB_DRIVERS: Final = frozenset({"igb", "igc", "ixgbe"})
DEFAULT_FRAMES: Final = 4096
# How long a failed UMEM registration is retried, and the pause between attempts. A retry can
# succeed because the kernel releases a closed socket's locked memory asynchronously
# (xdp_put_umem()).
MEMORY_RELEASE_S, MEMORY_POLL_S = 1.0, 0.005
NO_MEMORY: Final = "out of memory for the UMEM: use fewer frames, or raise `ulimit -l`"

NODE_HINTS: Final[Mapping[int, str]] = {
    errno.EINVAL: "there is no such node",
    errno.ENOSYS: "this kernel was built without CONFIG_NUMA",
}

# Maps each errno of the AF_XDP calls to its cause and its remedy.
HINTS: Final[Mapping[int, str]] = {
    **failures.HINTS,
    errno.EPERM: "needs CAP_NET_RAW, and CAP_IPC_LOCK if the UMEM exceeds `ulimit -l`: run as root",
    errno.EACCES: "needs CAP_NET_RAW: run as root",
    errno.EAFNOSUPPORT: "a sandbox forbids AF_XDP: add it to RestrictAddressFamilies= or to the "
    "seccomp profile. Otherwise, this kernel was built without AF_XDP (CONFIG_XDP_SOCKETS)",
    errno.EBADF: "this Umem was first bound to an interface that no longer exists: close all of "
    "the Umem's sockets, and reopen them",
    errno.EBUSY: "the queue already has an AF_XDP socket: stop the program that holds it",
    errno.ENOBUFS: NO_MEMORY,
    errno.ENOMEM: NO_MEMORY,
    errno.ENETDOWN: "the interface is down: run `ip link set IF up`",
    errno.ENODEV: "the interface is gone",
    errno.ENXIO: "the interface is gone",
    errno.EOPNOTSUPP: 'the driver does not support zero-copy on this interface: use mode "copy" '
    'or "auto"',
    errno.EINVAL: "the driver rejects this queue, or the frames are too small for the MTU",
    errno.ETIMEDOUT: "sending made no progress for one second: the link has no carrier, or the "
    "interface has no TX queue with this number",
    errno.ENOENT: 'the driver cannot reset a single queue, which zero-copy needs: use mode "copy"',
}

PROGRAM_HINTS: Final[Mapping[int, str]] = {
    **failures.HINTS,
    errno.EOPNOTSUPP: 'the driver has no native XDP: use mode "skb" or "auto"',
    errno.ERANGE: "the MTU is too large for native XDP: lower it (on a veth, lower the peer's "
    'MTU), or use mode "skb"',
    errno.EINVAL: 'the driver rejects the program: lower the MTU, or use mode "skb"',
    errno.ENOMEM: failures.ATTACH_HINTS[errno.ENOMEM],
    **dict.fromkeys(
        failures.OCCUPIED_ERRNOS,
        "another XDP program is attached: detach it, or pass its socket map as xskmap=. If an "
        "agent attached the program, pass udp=, tcp= or ether_type=. If other sockets attached it, "
        "pass the same filter as they do",
    ),
}

LIBXDP: Final = threading.RLock()
"""The lock that is held while libxdp creates or deletes a socket or a UMEM.

libxdp does not lock a UMEM's list of sockets, and cffi releases the GIL during each call.
"""
os.register_at_fork(
    before=LIBXDP.acquire,
    after_in_parent=LIBXDP.release,
    after_in_child=LIBXDP._at_fork_reinit,  # type: ignore[attr-defined]
)

QueueId = tuple[int, int]
"""The interface index and the queue number to which a socket is bound."""


def ring_size(name: str, value: int) -> int:
    """Returns `value` if it is a valid number of ring entries, and raises ValueError otherwise."""
    if not 1 <= value <= RING_MAX or value & (value - 1):
        raise ValueError(f"{name} is {value}, expected a power of two up to {RING_MAX}")
    return value


def default_frames(frame_size: int, sockets: int) -> int:
    """Returns the default number of frames per socket, within the limit on locked memory.

    Without CAP_IPC_LOCK, all processes of a user share `ulimit -l` (xdp_umem_account_pages() in
    net/xdp/xdp_umem.c). In that case all sockets together take at most half of the limit.
    """
    limit = resource.getrlimit(resource.RLIMIT_MEMLOCK)[0]
    if limit == resource.RLIM_INFINITY or CAP_IPC_LOCK in thread_capabilities():
        return DEFAULT_FRAMES
    return min(DEFAULT_FRAMES, limit // 2 // sockets // frame_size)


class ClosableSocket(Protocol):
    """The socket method that a Umem uses."""

    def close(self) -> None:
        """Closes the socket and releases its share of the registration."""


@dataclass(slots=True)
class Registration:
    """The kernel's registration of a UMEM, which lasts as long as any socket uses the UMEM.

    libxdp gives the first socket the UMEM's own descriptor. That socket therefore stays bound until
    the registration ends, and it determines the mode and the ring sizes for all other sockets.

    Attributes:
        handle: libxdp's `struct xsk_umem`.
        ring_sizes: the number of entries in each fill ring and in each completion ring.
        first_rings: the fill and completion rings that libxdp created with the UMEM. The first
            socket must use them.
        first: the interface and queue of the first socket, or None before any socket is bound.
        zero_copy, multi_buffer: the bind options of the first socket, which all sockets share.
        sockets: maps each interface and queue to the socket that is bound there.
        binding: the number of sockets that are being bound.
    """

    handle: Any
    ring_sizes: tuple[int, int]
    first_rings: tuple[Any, Any]
    first: QueueId | None = None
    zero_copy: bool = False
    multi_buffer: bool = False
    sockets: dict[QueueId, weakref.ref[ClosableSocket]] = field(default_factory=dict)
    binding: int = 0

    def rings(self) -> tuple[Any, Any]:
        """Returns the structs of a fill ring and a completion ring for the next socket."""
        if self.first is None:
            return self.first_rings
        return ffi.new("struct xsk_ring_prod *"), ffi.new("struct xsk_ring_cons *")


class FrameMemory(mmap.mmap):
    """The mapping behind a socket's `memory`.

    Attributes:
        on_forward: `Forwarder.forward_in_place` calls this function once, and then resets it.
    """

    on_forward: Callable[[], None] | None = None


class Arena:
    """One mapping for several UMEMs of equal size, so that one view covers all of their frames."""

    def __init__(self, parts: int) -> None:
        self.parts = parts
        self.mapping: FrameMemory | None = None
        self._taken = 0

    def take(self, length: int) -> tuple[mmap.mmap, int]:
        """Returns the mapping, and the offset of its next part of `length` bytes."""
        if self.mapping is None:
            flags = mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS
            self.mapping = FrameMemory(-1, self.parts * length, flags)
            with contextlib.suppress(OSError):  # Huge pages are optional.
                self.mapping.madvise(mmap.MADV_HUGEPAGE)
        offset, self._taken = self._taken, self._taken + length
        if self._taken > len(self.mapping):
            raise HostError("the interface changed while its sockets were being opened: try again")
        return self.mapping, offset


class Umem(Closing):
    """The memory that AF_XDP sockets receive into and send from, divided into frames.

    Sockets on different queues or interfaces may share one Umem. The kernel pins the memory when
    the first socket is created, so a missing privilege is only reported then. The kernel unpins the
    memory after the last socket is closed.

    The program and the kernel pass each other only the addresses of frames, through the four rings
    of an `XskSocket`. The program offers empty frames on `fill`, and gets them back with packets on
    `rx`. It puts packets on `tx`, and gets their frames back on `completion`.

    * To write to a ring, call `reserve`, `write` and `submit`, and then the socket's `wakeup`.
      `reserve` returns all entries or none.
    * To read from a ring, call `peek` and `release`. `peek` returns each entry once.
    * A frame belongs either to the program or to one ring, and the library does not check that. It
      may go on the TX ring of any socket of this Umem, and returns on that socket's completion
      ring.
    * Fill at most half of the fill ring. The kernel shows received frames before it releases their
      entries, so a full ring may refuse them (`xsk_flush()` in net/xdp/xsk.c).

    Args:
        frames: the number of frames.
        frame_size: the size of each frame in bytes, 2048 or 4096. The kernel leaves 256 bytes free
            in front of a received packet (XDP_PACKET_HEADROOM), so the longest packet is 256 bytes
            shorter than a frame.
        numa_node: the preferred NUMA node of the memory, ideally the device's node
            (/sys/class/net/IF/device/numa_node). If that node is full, another node is used. With
            None, the memory comes from the node of the thread that touches it first.
        _arena: is for `XskSockets`, whose UMEMs lie in one mapping.

    Attributes:
        frames, frame_size: the arguments of the same names.
        size: the total size of all frames in bytes.

    Raises:
        ValueError: an argument is out of range.
        HostError: the NUMA node does not exist.

    Source: Documentation/networking/af_xdp.rst of the kernel.
    """

    def __init__(
        self,
        frames: int = 4096,
        *,
        frame_size: int = 2048,
        numa_node: int | None = None,
        _arena: Arena | None = None,
    ) -> None:
        if frame_size not in FRAME_SIZES:
            raise ValueError(f"frame_size is {frame_size}, expected 2048 or 4096 (a page)")
        if not 1 <= frames <= FRAMES_MAX:
            raise ValueError(f"frames is {frames}, expected 1..{FRAMES_MAX}")
        if numa_node is not None and not 0 <= numa_node < NUMA_NODES_MAX:
            raise ValueError(f"numa_node is {numa_node}, expected 0..{NUMA_NODES_MAX - 1}")
        self.frames = frames
        self.frame_size = frame_size
        self.size = frames * frame_size
        length = -(-self.size // mmap.PAGESIZE) * mmap.PAGESIZE
        memory, self._offset = (_arena or Arena(1)).take(length)
        # The mapping is never closed explicitly, because views of frames may outlive the Umem.
        # Python frees the mapping when the last reference to it is dropped.
        self._view: memoryview | None = memoryview(memory)[self._offset :][:length]
        pointer = ffi.from_buffer(memory) + self._offset
        self._address = int(ffi.cast("uintptr_t", pointer))
        if numa_node is not None:
            rc = lib.xg_prefer_node(pointer, length, numa_node)
            failures.checked(f"cannot allocate memory on NUMA node {numa_node}", rc, NODE_HINTS)
        self._registration: Registration | None = None
        self._pid = os.getpid()

    @property
    def address(self) -> int:
        """The start address of the memory in this process."""
        self._memory()
        return self._address

    def _memory(self) -> memoryview:
        if self._view is None:
            raise ValueError("the Umem is closed")
        return self._view

    @property
    def memory(self) -> memoryview:
        """A writable view of all frames, of (size,) bytes."""
        return self._memory()[: self.size]

    def frame(self, address: int, length: int) -> memoryview:
        """Returns a writable view of one packet, without copying it.

        Args:
            address: the offset from the start of the Umem in bytes, as it appears on the rings.
            length: the packet's length in bytes, at least 1.

        Raises:
            ValueError: the range does not lie within one frame, or the Umem is closed.
        """
        memory = self._memory()
        inside = 0 <= address < self.size and length > 0
        if not inside or address % self.frame_size + length > self.frame_size:
            raise ValueError(
                f"the {length} bytes at address {address} are not within one frame (frames have "
                f"{self.frame_size} bytes, and the Umem has {self.size} bytes)"
            )
        return memory[address : address + length]

    @property
    def shared(self) -> bool:
        """Whether any socket currently uses this Umem."""
        return self._registration is not None and bool(self._registration.sockets)

    @contextlib.contextmanager
    def registered(self, fill_size: int, completion_size: int) -> Iterator[Registration]:
        """Yields the result of `register` for the duration of a bind. It is meant for `XskSocket`.

        The registration lasts until the `with` block ends, even if a signal handler closes all
        other sockets in the meantime.

        Args:
            fill_size, completion_size: the same as in `register`.
        """
        with LIBXDP:
            registration = self.register(fill_size, completion_size)
            registration.binding += 1
            try:
                if registration is not self._registration:
                    raise ValueError(
                        "the Umem's sockets were closed while this socket was being opened"
                    )
                yield registration
            finally:
                registration.binding -= 1
                self.release(None)

    def register(self, fill_size: int, completion_size: int) -> Registration:
        """Returns the registration that the sockets share, and creates it on first use.

        This method is meant for `XskSocket`.

        Args:
            fill_size, completion_size: the numbers of entries in these rings, powers of two.

        Raises:
            ValueError: the other sockets' rings have different sizes, or the Umem is closed.
            HostError: the kernel refused. The message suggests a remedy.
            RuntimeError: the caller is a forked child process.
        """
        self._memory()
        if os.getpid() != self._pid:
            raise RuntimeError(FORKED)
        registration = self._registration
        if registration is None:
            registration = self._create_registration(fill_size, completion_size)
            self._registration = registration
        shared = registration.ring_sizes
        if shared != (fill_size, completion_size):
            raise ValueError(
                f"fill_size and completion_size are {fill_size} and {completion_size}, but must "
                f"match the Umem's other sockets: {shared[0]} and {shared[1]}"
            )
        return registration

    def _release_wait_s(self) -> float:
        return MEMORY_RELEASE_S

    def _create_registration(self, fill_size: int, completion_size: int) -> Registration:
        fill, completion = ffi.new("struct xsk_ring_prod *"), ffi.new("struct xsk_ring_cons *")
        handle = ffi.new("struct xsk_umem **")
        # The pointer must hold the mapping, not a view of it. Python 3.11 crashes when it
        # collects a memoryview that is still exported (memory_clear() in Objects/memoryobject.c).
        pointer = ffi.from_buffer(self._memory().obj)
        deadline = time.monotonic() + self._release_wait_s()
        while True:
            lib.xg_clear_message()
            rc = lib.xg_umem_create(
                handle, pointer + self._offset, self.size, fill, completion,
                fill_size, completion_size, self.frame_size,
            )  # fmt: skip
            if abs(rc) != errno.ENOBUFS or time.monotonic() >= deadline:
                break
            time.sleep(MEMORY_POLL_S)
        if rc:
            what = f"cannot register a UMEM of {self.size // 1024} KiB"
            # Some versions of libxdp return a positive errno; see XskBinding._bind().
            raise failures.system_error(what, abs(rc), HINTS)
        return Registration(handle[0], (fill_size, completion_size), (fill, completion))

    def release(self, place: QueueId | None) -> None:
        """Removes a socket from the registration, and ends the registration if no socket remains.

        This method is meant for `XskSocket`.

        Args:
            place: the socket's interface index and queue, or None if it was never bound.
        """
        registration = self._registration
        if registration is None:
            return
        if place is not None:
            registration.sockets.pop(place, None)
        # A signal handler may have ended the registration since the check above.
        if (
            not (registration.sockets or registration.binding)
            and registration is self._registration
        ):
            self._registration = None
            lib.xsk_umem__delete(registration.handle)

    def close(self) -> None:
        """Closes the sockets that still use this Umem, then releases the memory.

        It is safe to call more than once. Views that `frame` returned stay valid, and the memory is
        freed with the last view.
        """
        registration = self._registration
        if registration is not None and os.getpid() == self._pid:
            for reference in list(registration.sockets.values()):
                socket = reference()
                if socket is not None:
                    socket.close()
        self._view = None


def frame_capacity(frame_size: int, whole_kib: bool = False) -> int:
    """Returns the length of the longest packet that fits into a frame, Ethernet header included.

    Args:
        whole_kib: whether a driver in WHOLE_KIB_DRIVERS runs in zero-copy mode.
    """
    capacity = frame_size - RX_HEADROOM
    return capacity // KIB * KIB if whole_kib else capacity


def mtu_error(umem: Umem, interface: str, mtu: int, whole_kib: bool = False) -> HostError | None:
    """Returns an error if packets of this MTU do not fit into the Umem's frames, else None.

    `whole_kib` is true if a driver in WHOLE_KIB_DRIVERS runs in zero-copy mode.
    """
    capacity = frame_capacity(umem.frame_size, whole_kib)
    if mtu + L2_MAX <= capacity:
        return None
    larger = (
        "create the Umem with frame_size=4096, or " if umem.frame_size < max(FRAME_SIZES) else ""
    )
    return HostError(
        f"{interface}: MTU {mtu} is too large for frames of {umem.frame_size} bytes: {larger}run "
        f"`ip link set {quote(interface)} mtu {capacity - L2_MAX}`"
    )
