# SPDX-License-Identifier: BSD-2-Clause
# Turns the frames of a FramePool into UDP datagrams, and replies into frames. rings.pyx includes
# this file. The rule at the top of frame_pool.pxi applies here too.

from cpython.buffer cimport PyBUF_SIMPLE
from cpython.bytes cimport PyBytes_FromStringAndSize

cdef extern from "arpa/inet.h" nogil:
    enum:
        AF_INET
        AF_INET6
        INET6_ADDRSTRLEN
    const char *inet_ntop(int family, const void *address, char *text, u32 size)

cdef extern from "io/udp_frame.h" nogil:
    struct xg_udp_ends:
        u8 local[16]
        u8 remote[16]
        unsigned short local_port
        unsigned short remote_port
        u8 address_len
        u8 link_len
    const u8 *xg_read_datagram(const u8 *frame, u32 length, xg_udp_ends *ends, u32 *payload_len)
    u32 xg_ip_udp_len(const xg_udp_ends *ends)
    void xg_write_datagram(u8 *frame, const xg_udp_ends *ends, const void *payload, u32 length)


cdef tuple endpoint_of(const u8 *address, u32 length, u32 port):
    cdef char text[INET6_ADDRSTRLEN]
    inet_ntop(AF_INET if length == 4 else AF_INET6, address, text, sizeof(text))
    return text.decode("ascii"), port


cdef u32 frame_len_of(const xg_udp_ends *ends, Py_ssize_t payload_len, u32 mtu) except 0:
    cdef Py_ssize_t most = min(mtu, 65535) - xg_ip_udp_len(ends)
    if payload_len > most:
        raise ValueError(f"the payload is {payload_len} bytes, but the MTU allows at most {most}")
    return ends.link_len + xg_ip_udp_len(ends) + payload_len


cdef bytes frame_of(const xg_udp_ends *ends, const Py_buffer *payload, u32 length):
    cdef bytes frame = PyBytes_FromStringAndSize(NULL, length)
    xg_write_datagram(<u8 *><char *>frame, ends, payload.buf, payload.len)
    return frame


def pack_datagram(bytes source not None, unsigned short source_port, bytes to not None,
                  unsigned short port, payload, u32 mtu):
    """Returns an IP packet with a UDP datagram. Both addresses have 4 bytes, or both have 16."""
    cdef xg_udp_ends ends
    cdef Py_buffer view
    if len(source) != len(to) or len(to) not in (4, 16):
        raise ValueError("the source and destination are of different address families")
    ends.local_port, ends.remote_port = source_port, port
    ends.address_len, ends.link_len = len(to), 0
    memmove(ends.local, <const char *>source, len(to))
    memmove(ends.remote, <const char *>to, len(to))
    PyObject_GetBuffer(payload, &view, PyBUF_SIMPLE)
    try:
        return frame_of(&ends, &view, frame_len_of(&ends, view.len, mtu))
    finally:
        PyBuffer_Release(&view)


@cython.final
@cython.no_gc
@cython.auto_pickle(False)
@cython.freelist(64)
cdef class Datagram:
    """A datagram that a `UdpSocket` has received. It may be kept, and replied to at any time."""

    cdef readonly bytes payload
    """The datagram's data."""
    cdef UdpPort _port
    cdef FramePool _pool
    cdef xg_udp_ends _ends

    @property
    def sender(self):
        """The sender's address and port, such as ("192.0.2.7", 40000)."""
        return endpoint_of(self._ends.remote, self._ends.address_len, self._ends.remote_port)

    @property
    def destination(self):
        """The address and port to which the datagram was sent."""
        return endpoint_of(self._ends.local, self._ends.address_len, self._ends.local_port)

    def reply(self, payload):
        """Sends a datagram to the sender, by way of the router or host that delivered this one.

        Args:
            payload: a bytes-like object.

        Raises:
            ValueError: the payload does not fit into the interface's MTU, or the socket is closed.
            HostError: the kernel accepts no frames, because the interface is down or was removed.
        """
        try:
            self._queue(payload)
            self._pool._flush()
        except OSError as error:
            raise self._port._send_error(error) from None

    cdef int _queue(self, payload) except -1:
        """Writes a reply to the TX ring."""
        cdef FramePool pool = self._pool
        cdef Py_buffer view
        cdef u32 length
        cdef u64 address
        if pool is None:
            raise ValueError("this object has no datagram")
        PyObject_GetBuffer(payload, &view, PyBUF_SIMPLE)
        try:
            length = frame_len_of(&self._ends, view.len, self._port._mtu)
            if length > pool._frame_size:
                frame = frame_of(&self._ends, &view, length)
                return pool._copy(<const char *>frame, length)
            pool._make_room(length)
            address = pool._alloc_frame()
            xg_write_datagram(&pool._memory[address], &self._ends, view.buf, view.len)
            pool._write(address, length, 0)
            return 0
        finally:
            PyBuffer_Release(&view)

    def __repr__(self):
        return f"<Datagram of {len(self.payload or b'')} bytes from {self.sender}>"


@cython.no_gc_clear
cdef class UdpPort:
    """Receives the datagrams of several sockets in round-robin order, without waiting.

    Args:
        pools: the frame pool of each socket, at least one.
        mtu: the interface's MTU.
        send_error: turns an OSError of the kernel into the exception to raise.
    """

    cdef tuple _pools
    cdef Py_ssize_t _at
    cdef u32 _mtu
    cdef object _send_error
    cdef readonly u64 invalid
    """The number of frames that were dropped because they held no valid datagram."""

    def __cinit__(self, pools, u32 mtu, send_error):
        self._pools = tuple([<FramePool?>pool for pool in pools])
        self._mtu = mtu
        self._send_error = send_error

    cdef Datagram _read(self, FramePool pool, const u8 *frame, u32 length):
        cdef Datagram datagram = Datagram.__new__(Datagram)
        cdef u32 payload_len = 0
        cdef const u8 *payload = xg_read_datagram(frame, length, &datagram._ends, &payload_len)
        if payload == NULL:
            self.invalid += 1
            return None
        datagram.payload = PyBytes_FromStringAndSize(<const char *>payload, payload_len)
        datagram._port, datagram._pool = self, pool
        return datagram

    cdef Datagram _take(self, FramePool pool):
        """Consumes the oldest frame, which must exist. Returns None if it is invalid."""
        cdef u32 index = 0
        cdef const xdp_desc *descriptor
        xsk_ring_cons__peek(pool._rx, 1, &index)
        descriptor = rx_desc(pool._rx, index)
        if descriptor.options & CONTINUED:
            xsk_ring_cons__cancel(pool._rx, 1)
            joined = bytes(pool._next_packet())
            return self._read(pool, joined, len(joined))
        # Neither a Datagram nor bytes is tracked by the garbage collector, so no Python code runs.
        try:
            return self._read(pool, &pool._memory[descriptor.addr], descriptor.len)
        finally:
            pool._free_frame(descriptor.addr)
            pool._received(1)

    def receive(self, u32 most):
        """Returns up to `most` waiting datagrams."""
        cdef list found = []
        cdef FramePool pool
        cdef u32 frames = 0
        for _ in range(len(self._pools)):
            self._at = (self._at + 1) % len(self._pools)
            pool = self._pools[self._at]
            while frames < most and pool._has_packets():
                frames += 1
                datagram = self._take(pool)
                if datagram is not None:
                    found.append(datagram)
            if frames == most:
                break
        return found

    def reply(self, datagrams, payloads):
        """Replies to each datagram whose payload is not None, and returns their number."""
        cdef Py_ssize_t count = 0
        cdef Datagram datagram
        try:
            try:
                for datagram, payload in zip(datagrams, payloads, strict=True):
                    if datagram is None or datagram._port is not self:
                        raise ValueError("a datagram was not received by this socket")
                    if payload is not None:
                        datagram._queue(payload)
                        count += 1
            finally:
                for pool in self._pools:
                    if (<FramePool>pool)._unsubmitted:
                        (<FramePool>pool)._flush()
        except OSError as error:
            raise self._send_error(error) from None
        return count
