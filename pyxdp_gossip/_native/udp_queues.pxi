# SPDX-License-Identifier: BSD-2-Clause
# Shares an interface's AF_XDP sockets among the UDP ports of a process. rings.pyx includes this
# file. The rule at the top of frame_pool.pxi applies here too.
#
# afxdp/udp/__init__.py lists the stages of a datagram. Of the classes in udp_*.pxi, only this one
# touches a ring. They use each other only through the members that have no underscore.

from cpython.buffer cimport PyBUF_SIMPLE
from cpython.bytes cimport PyBytes_FromStringAndSize

cdef extern from "udp/udp_frame.h" nogil:
    struct xg_udp_ends:
        u8 local[16]
        u8 remote[16]
        u64 neighbour
        u32 ifindex
        u32 scope
        unsigned short local_port
        unsigned short remote_port
        u8 address_len
        u8 is_broadcast
    int xg_family(u32 address_len)
    const u8 *xg_read_datagram(const u8 *frame, u32 length, xg_udp_ends *ends, u32 *payload_len)
    u32 xg_ip_udp_len(const xg_udp_ends *ends)
    void xg_write_udp(u8 *to, const xg_udp_ends *ends, const void *payload, u32 length)
    void xg_write_datagram(u8 *frame, const u8 *header, xg_udp_ends ends, const void *payload,
                           u32 length)

cdef enum:
    # The most frames of other ports, or invalid ones, that one search for a datagram skips.
    SKIPPED_MAX = 256
    # A NIC empties its TX ring within this many sleeps, unless its link is down or paused.
    STALL_NAPS = 20
    # A TX ring that has not moved for this long is no longer waited for.
    STALL_NS = 50_000_000
    NAPI_BUDGET = 64  # The most frames that a driver has redirected, but not yet published.


@cython.final
@cython.no_gc_clear
cdef class UdpQueues:
    """Distributes received datagrams to their ports, and sends the ports' replies.

    The kernel allows one AF_XDP socket on a queue. So whichever port reads a ring moves the other
    ports' datagrams to their backlogs.

    Args:
        pools: the frame pool of each queue. Without any, all traffic goes through the stack.
    """

    cdef tuple _pools
    cdef FramePool _sender  # All replies leave by the first queue, which keeps them in order.
    cdef Py_ssize_t _at
    cdef u32 _left  # The number of frames to read from this pool before moving to the next.
    cdef list _ports
    cdef bint _was_shared
    cdef bint is_stalled  # The kernel has left frames on the TX ring.
    cdef u64 _moved_at
    cdef tuple _numbers

    def __cinit__(self, dict pools not None):
        self._pools = tuple([<FramePool?>pool for pool in pools.values()])
        self._numbers = tuple(pools)
        self._sender = self._pools[0] if self._pools else None
        self._ports = []

    cdef void add(self, UdpPort port, bint is_wildcard):
        self._ports.insert(len(self._ports) if is_wildcard else 0, port)
        self._was_shared |= len(self._ports) > 1

    cdef int remove(self, UdpPort port) except -1:
        self._ports.remove(port)
        return 0

    cdef int check_open(self) except -1:
        return 0 if self._sender is None else self._sender._check_open()

    # ---- receiving ----

    cdef bint has_frames(self) noexcept:
        cdef FramePool pool
        for pool in self._pools:
            if pool._rx != NULL and xg_cons_fresh(pool._rx):
                return True
        return False

    cdef int publish_room(self, u32 *room) except -1:
        """Lets the XDP program redirect as many leased datagrams as each queue has frames."""
        cdef FramePool pool
        cdef u32 i, free
        for i in range(len(self._pools)):
            pool = <FramePool>self._pools[i]
            pool._check_open()
            free = pool._receiving - xg_cons_fresh(pool._rx)
            room[<u32>self._numbers[i] % XG_FLOW_QUEUES] = free - min(NAPI_BUDGET, free // 2)
        return 0

    cdef inline int refill(self) except -1:
        """Hands all free frames to the kernel."""
        for pool in self._pools:
            (<FramePool>pool).prepare_wait()
        return 0

    cdef FramePool _next_pool(self):
        """Returns a pool that has a frame, or None. The pools take turns."""
        cdef Py_ssize_t count = len(self._pools)
        cdef FramePool pool
        for _ in range(count + 1 if count else 0):
            pool = <FramePool>self._pools[self._at]
            if self._left and pool._has_packets():
                self._left -= 1
                return pool
            self._at, self._left = (self._at + 1) % count, BURST
        return None

    cdef Datagram take(self, UdpPort reader):
        """Returns the next datagram of the rings that is for `reader`, or None."""
        cdef FramePool pool
        cdef Datagram datagram
        for _ in range(SKIPPED_MAX):
            pool = self._next_pool()
            if pool is None:
                break
            datagram = self._consume(pool, reader)
            if datagram is not None:
                if datagram.port is reader:
                    return datagram
                datagram.port.defer(datagram)
        return None

    cdef int take_all(self, UdpPort reader, list found) except -1:
        """Consumes as many frames as the rings have now. `found` gets those for `reader`."""
        cdef FramePool pool
        cdef Datagram datagram
        cdef u32 count = 0
        for pool in self._pools:
            pool._check_open()
            count += xg_cons_fresh(pool._rx)
        for _ in range(count):
            pool = self._next_pool()
            if pool is None:
                break
            datagram = self._consume(pool, reader)
            if datagram is None:
                continue
            if datagram.port is reader:
                found.append(datagram)
            else:
                datagram.port.defer(datagram)
        return 0

    cdef Datagram _consume(self, FramePool pool, UdpPort reader):
        """Consumes the oldest frame, which must exist. Returns None if no port gets it."""
        cdef u32 index = 0
        cdef const xdp_desc *descriptor
        xsk_ring_cons__peek(pool._rx, 1, &index)
        descriptor = rx_desc(pool._rx, index)
        if descriptor.options & CONTINUED:
            xsk_ring_cons__cancel(pool._rx, 1)
            joined = bytes(pool._next_packet())
            return self._parse(joined, len(joined), reader)
        # Neither a Datagram nor bytes is tracked by the garbage collector, so no Python code runs.
        try:
            return self._parse(&pool._memory[descriptor.addr], descriptor.len, reader)
        finally:
            pool._free_frame(descriptor.addr)
            pool._received(1)

    cdef Datagram _parse(self, const u8 *frame, u32 length, UdpPort reader):
        cdef Datagram datagram = Datagram.__new__(Datagram)
        cdef u32 payload_len = 0
        cdef const u8 *payload = xg_read_datagram(frame, length, &datagram.ends, &payload_len)
        datagram.port = self._port_of(&datagram.ends, reader)
        cdef UdpPort counter = reader if datagram.port is None else datagram.port
        counter.invalid += payload == NULL
        if payload == NULL or datagram.port is None:
            return None
        datagram.payload = PyBytes_FromStringAndSize(<const char *>payload, payload_len)
        return datagram

    cdef UdpPort _port_of(self, const xg_udp_ends *ends, UdpPort reader):
        """Returns the port that serves a destination, or None if it has been closed."""
        cdef UdpPort port
        if not self._was_shared:  # The XDP program has checked the address.
            return reader if ends.local_port == reader.number else None
        for port in self._ports:
            if port.serves(ends):
                return port
        return None

    # ---- sending ----

    cdef int make_room(self, bint is_blocking) except -1:
        """Returns whether the TX ring can take a frame. It may release the GIL."""
        cdef FramePool pool = self._sender
        if self.is_stalled or pool._free == 0 or pool._unsubmitted >= SEND_BURST:
            self.flush(is_blocking)
            pool._reap()
        return not self.is_stalled and pool._free > 0

    cdef bint can_write(self, const xg_udp_ends *ends, const Py_buffer *payload) noexcept:
        """Returns whether the TX ring can take a datagram without `make_room`."""
        cdef u32 length = ETH_LEN + xg_ip_udp_len(ends) + payload.len
        return not self.is_stalled and self._sender._free and length <= self._sender._frame_size

    cdef bint write(self, const u8 *header, const xg_udp_ends *ends,
                    const Py_buffer *payload) noexcept:
        """Writes a datagram to the TX ring, which must have room. Returns False if it is too long.

        `header` has the Ethernet and IP headers to repeat.
        """
        cdef FramePool pool = self._sender
        cdef u32 length = ETH_LEN + xg_ip_udp_len(ends) + payload.len
        if length > pool._frame_size:
            return False
        cdef u64 address = pool._alloc_frame()
        xg_write_datagram(&pool._memory[address], header, ends[0], payload.buf, payload.len)
        pool._write(address, length, 0)
        return True

    cdef int flush(self, bint is_blocking) except -1:
        """Passes the written datagrams to the kernel. It does not wait for a link that is down.

        Unless `is_blocking`, it never sleeps, and a removed interface only stalls the ring, because
        the stack may have another route.
        """
        cdef FramePool pool = self._sender
        if pool is None or not (self.is_stalled or pool._unsubmitted):
            return 0
        cdef bint was_stalled = self.is_stalled
        cdef u32 sending = pool._sending
        cdef u32 naps = STALL_NAPS if is_blocking and not was_stalled else 0
        try:
            self.is_stalled = not pool._try_flush(naps)
        except OSError:
            if is_blocking:
                raise
            self.is_stalled, self._moved_at = True, 0
            return 0
        if self.is_stalled and (not was_stalled or pool._sending != sending):
            self._moved_at = xg_coarse_ns()
        return 0

    cdef bint is_congested(self) noexcept:
        """Returns whether frames wait on a TX ring that still moves."""
        return self.is_stalled and xg_coarse_ns() - self._moved_at < STALL_NS
