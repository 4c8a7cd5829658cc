# SPDX-License-Identifier: BSD-2-Clause
# Serves a UDP port for an asyncio transport, with the arguments of its protocol and of `sendto`.
# rings.pyx includes this file. The rule at the top of frame_pool.pxi applies here too.
#
# An overloaded socket drops the excess, and its buffer limits the delay of the rest. The rings are
# larger, and all ports share them. So an endpoint works in batches: it empties the rings, keeps as
# much as SO_RCVBUF allows, and delivers that over several turns of the event loop. Meanwhile the
# next batch gathers, which can double the delay. That matters only with a slow receiver, which
# gains little from AF_XDP. If it falls behind, it grants no leases, and the socket has the queue.

from cpython.unicode cimport PyUnicode_AsUTF8AndSize

cdef extern from "sys/socket.h" nogil:
    enum:
        SOL_SOCKET
        SO_DOMAIN
        SO_RCVBUF
    int getsockopt(int fd, int level, int name, void *value, u32 *size)

cdef enum:
    TURN_NS = 1_000_000  # After this long, the loop's other sockets and timers get their turn.
    SLOW_NS = 50_000  # A slow receiver needs this long for a datagram, many times the stack's cost.
    # The kernel charges at least this for a datagram's headers, sk_buff and skb_shared_info.
    SKB_OVERHEAD = 640

cdef bytes MAPPED = bytes(10) + b"\xff\xff"  # The prefix of an IPv4 address in an IPv6 socket.


@cython.final
@cython.no_gc_clear
cdef class UdpEndpoint(UdpPort):
    """A port that presents its traffic as that of its one ordinary socket, and grants leases.

    It takes the arguments of `UdpPort`. `prefixes` has the socket's address for each IP version
    that it serves, where a length of 0 is the wildcard.
    """

    cdef bint _is_ipv6
    cdef bytes _source4
    cdef bytes _source6
    # The sender of the latest datagram, to which the next one to send usually goes.
    cdef tuple _address
    cdef xg_udp_ends _ends
    # The size of the current batch, the rings' part of it, and the receiver's time for it so far.
    cdef u64 _batch_len, _from_rings, _busy_ns
    cdef bint _is_interrupted
    cdef readonly u32 waiting
    """The number of datagrams that have been collected, but not delivered."""
    cdef public bint grants_leases
    """Whether the flows that the socket receives may move to AF_XDP."""

    def __cinit__(self):
        cdef int family = 0
        cdef u32 size = sizeof(family)
        getsockopt(self._senders[0], SOL_SOCKET, SO_DOMAIN, &family, &size)
        self._is_ipv6 = family == AF_INET6
        self._is_endpoint = self.grants_leases = True
        for at in range(0, len(self._prefixes), PREFIX_SIZE):
            if self._prefixes[at] == 4:
                self._source4 = self._prefixes[at + 2:at + PREFIX_SIZE]
            else:
                self._source6 = self._prefixes[at + 2:at + PREFIX_SIZE]

    cdef bint _set_source(self, xg_udp_ends *ends) noexcept:
        """Sets the source that the socket would use. Returns False if it lacks the IP version."""
        cdef bytes source = self._source4 if ends.address_len == 4 else self._source6
        if source is None:
            return False
        memmove(ends.local, <const char *>source, 16)
        ends.local_port = self.number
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

    cdef int _keep_within_buffer(self, list datagrams) except -1:
        """Keeps the first datagrams, as many as the socket would, and returns their number."""
        cdef int room = 1, count = 0
        cdef u32 size = sizeof(room)
        cdef Datagram datagram
        if len(datagrams) > 1:
            getsockopt(self._senders[0], SOL_SOCKET, SO_RCVBUF, &room, &size)
        for datagram in datagrams:
            if room <= 0:
                break
            self._keep(datagram)
            room -= len(datagram.payload) + SKB_OVERHEAD
            count += 1
        self.unread += len(datagrams) - count
        return count

    def collect(self):
        """Gathers the next batch in each flow's order. Returns 0 or the socket's errno.

        If a flow has a lease, its datagrams in the socket arrived before that began. Otherwise they
        arrived after it ended, and so after those in the rings.
        """
        cdef list received = [], redirected = [], later = []
        cdef Datagram datagram
        self._check_open()
        cdef xg_flows *table = self._leases.table
        cdef bint is_slow = self._busy_ns > TURN_NS + self._batch_len * SLOW_NS
        cdef Py_ssize_t most = XG_BATCH if is_slow else BACKLOG_MAX
        # The socket's share grows with that of the rings, so that leased flows starve no others.
        cdef int code = self._read_socket(self._senders[0], received, most + self._from_rings)
        self._leases.read_deletions(not received and not self._queues.has_frames())
        # With a new lease, a flow would overtake its datagrams that remain in the socket.
        cdef bint may_grant = self.grants_leases and len(received) < most
        cdef u64 now = xg_coarse_ns()
        while self._backlog_len:  # Other ports have taken these from the rings.
            redirected.append(self._next())
        for datagram in received:
            if xg_is_redirected(table, &datagram.ends, now):
                self._keep(datagram)
            else:
                later.append(datagram)
        self._queues.take_all(self, redirected)
        self._from_rings = self._keep_within_buffer(redirected)
        self._queues.publish_room(table.room)
        for datagram in later:
            if may_grant and datagram.ends.ifindex == self._ifindex:
                xg_admit(table, &datagram.ends, now)
            self._keep(datagram)
        self.waiting = self._backlog_len
        self._batch_len, self._busy_ns = self.waiting, 0
        return code

    def deliver(self, u32 most, receiver):
        """Passes up to `most` datagrams of the batch to `receiver`, for about a millisecond.

        `receiver` is called with each payload and its sender.
        """
        cdef Datagram datagram
        cdef u64 begin = monotonic_ns(), spent = 0
        self._is_interrupted = False
        try:
            for _ in range(min(most, self.waiting)):
                if spent > TURN_NS or self._is_interrupted or not self._backlog_len:
                    break
                datagram = self._next()
                self.waiting -= 1
                self._note_sender(&datagram.ends)
                receiver(datagram.payload, self._address)
                spent = monotonic_ns() - begin
        finally:
            self._busy_ns += spent
            self._signal()

    def interrupt(self):
        """Makes a running `deliver` return after the current datagram."""
        self._is_interrupted = True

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
            self._queues.flush(False)
            return None
        PyObject_GetBuffer(data, &view, PyBUF_SIMPLE)
        try:
            self._check_open()
            return self._send(&ends, &view)
        finally:
            PyBuffer_Release(&view)
