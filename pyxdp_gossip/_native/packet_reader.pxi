# SPDX-License-Identifier: BSD-2-Clause
# Reads single packets from the frame pools of several sockets. rings.pyx includes this file.


# The garbage collector must not clear the reader's fields, because the finalizer of an object in
# the same reference cycle may still read packets.
@cython.no_gc_clear
cdef class PacketReader:
    """Iterates over the packets of several sockets in round-robin order, until none is queued.

    Args:
        pools: the frame pool of each socket, at least one.
        arguments: ignored here, so that a subclass can have further arguments.
    """

    cdef tuple _pools
    cdef FramePool _pool
    cdef Py_ssize_t _at
    cdef u32 _left  # The number of packets to read from this pool before moving to the next.

    def __cinit__(self, pools, *arguments):
        self._pools = tuple(pools)
        if not all([isinstance(pool, FramePool) for pool in self._pools]):
            raise TypeError("a stream is created by XskSocket.packets() or XskSockets.packets()")
        self._pool = self._pools[0]
        self._left = BURST

    def __iter__(self):
        return self

    cpdef bint has_packets(self) noexcept:
        """Returns whether a packet is queued on a socket that is still open."""
        cdef FramePool pool
        for pool in self._pools:
            if pool._rx != NULL and not xg_load(&pool._in_loop) and xg_cons_fresh(pool._rx):
                return True
        return False

    def prepare_wait(self):
        """Returns True if a packet is queued. Otherwise it calls each pool's `prepare_wait`."""
        cdef FramePool pool
        if self.has_packets():
            return True
        for pool in self._pools:
            pool.prepare_wait()
        return False

    def next_packet(self):
        """Returns the next packet, or None if no packet is queued."""
        return self._next()

    cdef object _next(self):
        cdef Py_ssize_t tries = len(self._pools)
        if self._left:
            self._left -= 1
            packet = self._pool._next_packet()
            if packet is not None:
                return packet
        while tries:
            tries -= 1
            self._at = (self._at + 1) % len(self._pools)
            self._pool = self._pools[self._at]
            self._left = BURST - 1
            packet = self._pool._next_packet()
            if packet is not None:
                return packet
        return None

    def __next__(self):
        packet = self._next()
        return self._wait() if packet is None else packet

    def _wait(self):
        """Ends the iteration by raising StopIteration.

        `__next__` calls this method if no packet is queued. A subclass can override it to wait for
        a packet and return that packet.
        """
        raise StopIteration
