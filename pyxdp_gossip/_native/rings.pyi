# SPDX-License-Identifier: BSD-2-Clause
"""Declares the types of the four AF_XDP rings, which are used in bursts.

On the fill and TX rings, call reserve, write and submit. On the RX and completion rings, call peek
and release. Use a ring from one thread at a time.

Every call raises ValueError after the socket was closed. A call also raises ValueError if its count
exceeds the number of reserved, written or peeked entries. In a forked child process, every call
raises RuntimeError.

A burst is either a list or a buffer of 64-bit words such as `array("Q")`, which avoids one object
per entry. An entry takes one word (the address) on the fill and completion rings, and two words
(address and length) on the RX and TX rings.

Write docstrings in the Cython source. `make stubs` copies the public ones to this file.

Source: Documentation/networking/af_xdp.rst of the kernel.
"""

from array import array
from collections.abc import Callable, Iterable, Sequence
from ipaddress import IPv4Network, IPv6Network
from typing import Any, Self, final

from typing_extensions import Buffer, disjoint_base

FORKED: str
"""The message of the RuntimeError that every call raises in a forked child process."""

@disjoint_base
class _Producer:
    """The base of the fill and TX rings. Entries are reserved, written and submitted in order."""

    def detach(self, forked: bool = False) -> None:
        """Detaches this object from the ring, so that later calls raise an exception.

        Call this method before the ring is unmapped. In a forked child, call it with `forked=True`.
        """

    @property
    def size(self) -> int:
        """The number of entries, a power of two."""

    @property
    def free(self) -> int:
        """The number of entries that can be reserved."""

    @property
    def needs_wakeup(self) -> bool:
        """Whether the kernel needs a system call (`XskSocket.wakeup`) to process this ring."""

    def reserve(self, count: int) -> int:
        """Reserves `count` entries, or none if fewer than `count` are free.

        Returns:
            `count` or 0.

        Raises:
            ValueError: `count` exceeds the ring's size.
        """

    def submit(self, count: int) -> None:
        """Submits the first `count` written entries to the kernel.

        Raises:
            ValueError: fewer than `count` entries were written.
        """

class FillRing(_Producer):
    """Passes empty frames to the kernel to receive into. Call `reserve`, `write` and `submit`."""

    def __init__(self, address: int, umem_bytes: int, frame_size: int) -> None: ...
    @property
    def is_untouched(self) -> bool:
        """True until the first frame is submitted. Until then, the kernel drops all packets."""

    def write(self, addresses: Sequence[int] | Buffer) -> None:
        """Writes the next reserved entries.

        Args:
            addresses: byte offsets into the UMEM, as a list, a tuple or (n,) 64-bit words. The
                kernel rounds an address down to the start of its frame and uses the whole frame,
                so an address from the RX ring can be reused as it is. Do not pass an address twice.

        Raises:
            ValueError: too few entries are reserved, or an address is outside the UMEM. Nothing is
                written in either case.
        """

class TxRing(_Producer):
    """Passes frames to the kernel to send. Call `reserve`, `write` and `submit`."""

    def __init__(self, address: int, umem_bytes: int, frame_size: int) -> None: ...
    def write(self, descriptors: Sequence[tuple[int, int]] | Buffer) -> None:
        """Writes the next reserved entries.

        Args:
            descriptors: a list or tuple of (address, length), or (2 n,) 64-bit words. The address
                is the byte offset of the Ethernet header in the UMEM, and the length is the number
                of bytes to send. Each packet must lie within one frame of the UMEM.

        Raises:
            ValueError: too few entries are reserved, or a descriptor is invalid. Nothing is
                written in either case.
        """

@disjoint_base
class _Consumer:
    """The base of the RX and completion rings. Entries are peeked and released in order."""

    def detach(self, forked: bool = False) -> None:
        """Detaches this object from the ring, so that later calls raise an exception.

        Call this method before the ring is unmapped. In a forked child, call it with `forked=True`.
        """

    @property
    def size(self) -> int:
        """The number of entries, a power of two."""

    @property
    def available(self) -> int:
        """The number of entries that can be peeked."""

    def release(self, count: int) -> None:
        """Releases the first `count` peeked entries to the kernel.

        Raises:
            ValueError: fewer than `count` entries were peeked.
        """

class RxRing(_Consumer):
    """Delivers the frames that the kernel received. Call `peek`, use the frames, then `release`."""

    def __init__(self, address: int) -> None: ...
    def peek(self, count: int) -> list[tuple[int, int]]:
        """Returns up to `count` frames, oldest first. Each frame is returned only once.

        Returns:
            A list of (address, length). The address is the byte offset of the Ethernet header in
            the UMEM, and the length is in bytes.

        Raises:
            ValueError: `count` exceeds the ring's size.
        """

    def peek_into(self, words: Buffer) -> int:
        """Works like `peek`, but fills a buffer instead of creating an object for each frame.

        Args:
            words: (2 n,) writable 64-bit words that receive each frame's address and length.

        Returns:
            The number of frames, at most n.
        """

class CompletionRing(_Consumer):
    """Delivers the frames that the kernel has finished sending. Call `peek`, then `release`."""

    def __init__(self, address: int) -> None: ...
    def peek(self, count: int) -> list[int]:
        """Returns the addresses of up to `count` sent frames.

        Each address is the one that was submitted to the TX ring, and is returned only once.
        """

    def peek_into(self, words: Buffer) -> int:
        """Works like `peek`, but fills (n,) writable 64-bit words and returns the count."""

@final
class FramePool:
    mtu: int
    oversized_len: int
    @property
    def is_unread(self) -> bool: ...
    def __init__(
        self,
        rings: tuple[int, int, int, int],
        memory: memoryview,
        frame_size: int,
        *,
        fd: int,
        zero_copy: bool,
        longest: int,
        spare_frames: int = 0,
        relay_fd: int = -1,
    ) -> None: ...
    def detach(self, forked: bool = False) -> None: ...
    def prepare_wait(self) -> None: ...
    def end_burst(self) -> None: ...
    def receive_into(self, places: Any, base: int = 0) -> int: ...
    def send(self, frames: Buffer | Iterable[object]) -> int: ...
    def send_from(self, places: Any, base: int = 0) -> int: ...
    def drain(self) -> None: ...

@disjoint_base
class PacketReader:
    """Iterates over the packets of several sockets in round-robin order, until none is queued.

    Args:
        pools: the frame pool of each socket, at least one.
        arguments: ignored here, so that a subclass can have further arguments.
    """

    def __init__(self, pools: Sequence[FramePool], *arguments: object) -> None: ...
    def __iter__(self) -> Self: ...
    def __next__(self) -> memoryview: ...
    def has_packets(self) -> bool:
        """Returns whether a packet is queued on a socket that is still open."""

    def prepare_wait(self) -> bool:
        """Returns True if a packet is queued. Otherwise it calls each pool's `prepare_wait`."""

    def next_packet(self) -> memoryview | None:
        """Returns the next packet, or None if no packet is queued."""

    def _wait(self) -> memoryview:
        """Ends the iteration by raising StopIteration.

        `__next__` calls this method if no packet is queued. A subclass can override it to wait for
        a packet and return that packet.
        """

@final
class Datagram:
    """A datagram that a `UdpSocket` has received. It may be kept, and replied to at any time."""

    @property
    def payload(self) -> bytes:
        """The datagram's data."""

    @property
    def sender(self) -> tuple[str, int]:
        """The sender's address and port, such as ("192.0.2.7", 40000)."""

    @property
    def destination(self) -> tuple[str, int]:
        """The address and port to which the datagram was sent."""

    def reply(self, payload: Buffer) -> None:
        """Sends a datagram to the sender. It is dropped if the sender cannot be reached.

        Under `async for`, the replies of a fast handler leave together, when the task awaits or
        has run for a millisecond.

        Args:
            payload: a bytes-like object.

        Raises:
            ValueError: the payload is too long for UDP, or the socket is closed.
            HostError: the interface was removed.
        """

@final
class UdpQueues:
    def __init__(self, pools: dict[int, FramePool]) -> None: ...

@final
class UdpLeases:
    """Holds the flow table of an interface's ports, and applies the kernel's notifications to it.

    A sender reads those of rtnetlink once in each tick of the coarse clock. So they wake no idle
    server, and they also reach a server that only sends.

    Args:
        flows: the memory of a struct xg_flows. Without it, no flow gets a lease.
        copier: the memory of a struct xg_copier.
        queue: the first queue of this process, which selects its slot in `copier`.
        ifindex: the index of the interface.
        changes_fd: a socket of `subscribe_to_changes`.
        dumps_fd: a socket of `open_for_dumps`.
    """

    deletions_fd: int
    def __init__(
        self,
        flows: Buffer | None = None,
        copier: Buffer | None = None,
        queue: int = 0,
        ifindex: int = 0,
        changes_fd: int = -1,
        dumps_fd: int = -1,
    ) -> None: ...
    def end_port(self, port: int) -> None:
        """Returns all flows of a port to the stack."""
    def close(self) -> None:
        """Releases the flow table and the copier."""

@disjoint_base
class UdpPort:
    def __init__(
        self,
        queues: UdpQueues,
        leases: UdpLeases,
        number: int,
        prefixes: Iterable[IPv4Network | IPv6Network],
        *,
        epoll_fd: int,
        event_fd: int,
        ifindex: int,
        is_via_gateway: Callable[[bytes], bool] | None,
        receivers: Iterable[int],
        senders: tuple[int, int],
        send_error: Callable[[OSError], Exception],
        vrf: int,
        lookups_fd: int,
    ) -> None: ...
    @property
    def invalid(self) -> int: ...
    @property
    def unread(self) -> int: ...
    @property
    def unsent(self) -> int: ...
    def detach(self) -> None: ...
    def receive(self, most: int) -> list[Datagram]: ...
    def receive_one(self) -> Datagram | None: ...
    def has_packets(self) -> bool: ...
    def prepare_wait(self) -> bool: ...
    def reply(self, datagrams: Iterable[Datagram], payloads: Iterable[Buffer | None]) -> int: ...
    def send_to(self, payload: Buffer, source: bytes, to: bytes, port: int) -> None: ...
    def hold_replies(self, until_s: float) -> None: ...
    def release_replies(self) -> None: ...
    def flush(self) -> bool: ...

@final
class UdpEndpoint(UdpPort):
    """A port that presents its traffic as that of its one ordinary socket, and grants leases.

    It takes the arguments of `UdpPort`. `prefixes` has the socket's address for each IP version
    that it serves, where a length of 0 is the wildcard.
    """

    grants_leases: bool

    @property
    def waiting(self) -> int:
        """The number of datagrams that have been collected, but not delivered."""

    def collect(self) -> int:
        """Gathers the next batch in each flow's order. Returns 0 or the socket's errno.

        If a flow has a lease, its datagrams in the socket arrived before that began. Otherwise they
        arrived after it ended, and so after those in the rings.
        """

    def deliver(self, most: int, receiver: Callable[[bytes, Any], object]) -> None:
        """Passes up to `most` datagrams of the batch to `receiver`, for about a millisecond.

        `receiver` is called with each payload and its sender.
        """

    def interrupt(self) -> None:
        """Makes a running `deliver` return after the current datagram."""
    def send(self, data: Buffer, address: object) -> int | None:
        """Sends a datagram, or writes it to the TX ring. Returns 0 or the errno.

        It returns None for an unusual address, which the caller leaves to Python's own `sendto`.
        """

def receive_errno(fd: int) -> int:
    """Wakes a socket's driver to receive, and returns 0 or the errno."""

def has_dropped_long_frames(fd: int) -> bool:
    """Returns whether a socket without XDP_USE_SG has dropped a frame for its length."""

def mtu_and_rx_queues(fd: int, index: int) -> tuple[int, int]:
    """Queries an interface in the network namespace of the socket `fd`. An unknown value is 0."""

@final
class BurstLoop:
    def __init__(self, pools: Sequence[FramePool], bases: Sequence[int]) -> None: ...
    def run(self, handler: int, places: int, capacity: int, deadline: float) -> int: ...

def places_by_queue(places: object, stride: int, queues: int) -> dict[int, array[int]]: ...
