# SPDX-License-Identifier: BSD-2-Clause
# Converts between a UdpPort's datagrams and the arguments of an asyncio protocol and transport.
# rings.pyx includes this file. The rule at the top of frame_pool.pxi applies here too.

from cpython.unicode cimport PyUnicode_AsUTF8AndSize

cdef bytes MAPPED = bytes(10) + b"\xff\xff"  # The prefix of an IPv4 address in an IPv6 socket.


@cython.final
cdef class UdpEndpoint:
    """Presents a port's traffic as that of its one ordinary socket, and grants receive leases.

    Args:
        is_ipv6: whether that socket has the family AF_INET6.
        sources: its address for each IP version that it serves, packed. Zeros are the wildcard.
    """

    cdef UdpPort _port
    cdef bint _is_ipv6
    cdef bytes _source4
    cdef bytes _source6
    # The sender of the latest datagram, to which the next one to send usually goes.
    cdef tuple _address
    cdef xg_udp_ends _ends
    cdef public object receiver
    """Is called with each payload and its sender. Setting it to None ends `deliver`."""
    cdef public bint grants_leases
    """Whether the flows that the socket receives may move to AF_XDP."""

    def __cinit__(self, UdpPort port not None, bint is_ipv6, sources):
        self._port, self._is_ipv6, self.grants_leases = port, is_ipv6, True
        for source in sources:
            if len(source) == 4:
                self._source4 = source + bytes(12)
            elif len(source) == 16:
                self._source6 = source

    cdef bint _set_source(self, xg_udp_ends *ends) noexcept:
        """Sets the source that the socket would use. Returns False if it lacks the IP version."""
        cdef bytes source = self._source4 if ends.address_len == 4 else self._source6
        if source is None:
            return False
        memmove(ends.local, <const char *>source, 16)
        ends.local_port = self._port._number
        return True

    cdef int _note_sender(self, xg_udp_ends *ends) except -1:
        self._set_source(ends)
        if (self._address is None or ends.address_len != self._ends.address_len
                or memcmp(ends.remote, self._ends.remote, 16)):
            host = text_of(ends.remote, ends.address_len)
            if self._is_ipv6 and ends.address_len == 4:
                host = "::ffff:" + host
        elif ends.remote_port != self._ends.remote_port or ends.scope != self._ends.scope:
            host = self._address[0]
        else:
            return 0
        port = ends.remote_port
        self._address = (host, port, 0, ends.scope) if self._is_ipv6 else (host, port)
        self._ends = ends[0]
        return 0

    cdef int _collect(self) except -1:
        """Moves the waiting datagrams to the backlog in each flow's order. Returns 0 or an errno.

        If a flow has a lease, its datagrams in the socket arrived before that began. Otherwise they
        arrived after it ended, and so after those in the rings.
        """
        cdef UdpPort port = self._port
        cdef list received = [], later = []
        cdef Datagram datagram
        port._check_open()
        cdef xg_flows *table = port._queues._flows
        cdef int code = port._read_socket(port._senders[0], received, BACKLOG_MAX)
        cdef u64 now = xg_coarse_ns()
        for datagram in received:
            if xg_is_redirected(table, &datagram._ends, now):
                port._keep(datagram)
            else:
                later.append(datagram)
        for _ in range(BACKLOG_MAX):
            datagram = port._queues._take(port)
            if datagram is None:
                break
            port._keep(datagram)
        port._queues._publish_room()
        for datagram in later:
            if self.grants_leases and datagram._ends.ifindex == port._ifindex:
                xg_admit(table, &datagram._ends, now)
            port._keep(datagram)
        return code

    def deliver(self, u32 most):
        """Passes up to `most` waiting datagrams to `receiver`. Returns 0 or the socket's errno."""
        cdef Datagram datagram
        cdef int code = self._collect() if self._port._backlog_len < most else 0
        try:
            while most and self._port._backlog_len and self.receiver is not None:
                datagram, most = self._port._next(), most - 1
                self._note_sender(&datagram._ends)
                self.receiver(datagram.payload, self._address)
        finally:
            self._port._signal()
        return code

    cdef bint _parse(self, tuple address, xg_udp_ends *ends) except -1:
        """Fills `ends`. Returns False for a name, a scope, a flow label or an invalid address."""
        cdef Py_ssize_t size = 0
        if len(address) != 2 and not (self._is_ipv6 and address[2:] == (0, 0)):
            return False
        host, port = address[0], address[1]
        if type(host) is not str or type(port) is not int or not 0 < port <= LENGTH_MAX:
            return False
        memset(ends, 0, sizeof(xg_udp_ends))
        ends.address_len, ends.remote_port = 16 if self._is_ipv6 else 4, port
        if not host.isascii() or "\0" in host:
            return False
        cdef const char *text = PyUnicode_AsUTF8AndSize(host, &size)
        if inet_pton(xg_family(ends.address_len), text, ends.remote) != 1:
            return False
        if self._is_ipv6 and not memcmp(ends.remote, <const char *>MAPPED, 12):
            memmove(ends.remote, ends.remote + 12, 4)
            memset(ends.remote + 4, 0, 12)
            ends.address_len = 4
        return self._set_source(ends)

    def send(self, data, address):
        """Sends a datagram, or writes it to the TX ring. Returns 0 or the errno.

        It returns None for an unusual address, which the caller leaves to Python's own `sendto`.
        """
        cdef xg_udp_ends ends = self._ends
        cdef Py_buffer view
        if (not isinstance(address, tuple)
                or not (address is self._address or self._parse(tuple(address), &ends))
                or ends.scope):
            self._port._queues._flush(False)
            return None
        PyObject_GetBuffer(data, &view, PyBUF_SIMPLE)
        try:
            self._port._check_open()
            return self._port._send(&ends, &view)
        finally:
            PyBuffer_Release(&view)
