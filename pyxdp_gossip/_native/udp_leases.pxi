# SPDX-License-Identifier: BSD-2-Clause
# Holds the flow table (csrc/packet/udp_flows.h), and ends the leases whose basis the kernel reports
# as changed. rings.pyx includes this file. The rule at the top of frame_pool.pxi applies here too.

cdef extern from "udp/flow_leases.h" nogil:
    enum: XG_FLOW_QUEUES
    struct xg_lease:
        u64 until_ns
    struct xg_flow:
        xg_lease receive, send
        unsigned short payload_max
        u8 *header
    struct xg_flows:
        u32 *room
        u64 seed
    u64 xg_coarse_ns()
    int xg_is_redirected(xg_flows *table, const xg_udp_ends *ends, u64 now)
    void xg_admit(xg_flows *table, const xg_udp_ends *ends, u64 now)
    xg_flow *xg_send_lease(xg_flows *table, const xg_udp_ends *ends, int is_neighbour, u64 now)
    xg_flow *xg_leased_flow(xg_flows *table, const xg_udp_ends *ends, int is_neighbour, u64 now)
    bint xg_may_repeat(const xg_flow *flow, const void *payload, size_t length)
    void xg_request_header(xg_flows *table, const xg_udp_ends *ends, u32 length, u64 socket)
    void xg_keep_header(xg_flows *table, xg_flow *flow)
    u32 xg_keep_return_header(xg_flows *table, xg_flow *neighbour, const xg_udp_ends *ends)
    void xg_end_flow(xg_flows *table, const xg_udp_ends *ends, u64 now)
    void xg_end_leases(xg_flows *table, unsigned short port)
    struct xg_copier:
        pass
    u32 xg_post_request(xg_flows *table, xg_copier *copier, u32 slot)
    void xg_collect_request(xg_flows *table, xg_copier *copier, u32 slot, u32 cpu)

cdef extern from "udp/route_changes.h" nogil:
    enum:
        NLMSG_MIN_TYPE, NDA_DST, NDA_LLADDR
        RTM_NEWROUTE, RTM_DELROUTE, RTM_NEWRULE, RTM_DELRULE, RTM_NEWNEIGH, RTM_DELNEIGH
    struct nlmsghdr:
        unsigned short nlmsg_type
    struct rtattr:
        pass
    struct xg_changes:
        pass
    ssize_t recv(int fd, void *buffer, size_t size, int flags)
    bint NLMSG_OK(nlmsghdr *message, ssize_t left)
    nlmsghdr *NLMSG_NEXT(nlmsghdr *message, ssize_t left)  # This macro decreases `left`.
    rtattr *xg_attribute(nlmsghdr *message, int kind)
    bint xg_read_attribute(rtattr *attribute, void *value, size_t length)
    u32 xg_address_len_of(nlmsghdr *message)
    void xg_log_change(xg_changes *log, u64 mac)
    void xg_log_route(xg_changes *log, nlmsghdr *message)
    xg_flow *xg_revalidate(xg_changes *log, xg_flows *table, xg_flow *flow, const xg_udp_ends *ends)
    void xg_request_neighbours(int fd, u32 ifindex)

cdef extern from "udp/deleted_flows.h" nogil:
    void xg_revoke(xg_flows *table, void *message, int size)
    void xg_revoke_all(xg_flows *table)

cdef extern from "udp/specific_routes.h" nogil:
    struct xg_specific_routes:
        bint is_complete, is_current, is_wanted
    void xg_add_specific(xg_specific_routes *routes, nlmsghdr *message)
    bint xg_may_share(xg_specific_routes *routes, const u8 *header, const xg_udp_ends *ends)
    void xg_load_specific(xg_specific_routes *routes, int fd, void *buffer, size_t size)

cdef enum:
    DUMP_INTERVAL_NS = 1_000_000_000  # A dump of the routes takes up to a millisecond.
    NOTIFICATIONS_MAX = 2048  # This is more than a socket's buffer holds.


@cython.final
@cython.auto_pickle(False)
cdef class UdpLeases:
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

    cdef xg_flows *table  # It is NULL after `close`, which any other thread may call.
    cdef xg_copier *_copier
    cdef tuple _views  # They keep the memory of both structs mapped.
    cdef u32 _slot
    cdef u32 _ifindex
    cdef int _changes_fd
    cdef u64 _read_at
    cdef dict _macs  # A notification lacks the neighbour's former MAC address.
    cdef bint _has_macs
    cdef xg_changes _log
    cdef u32 _buffer[8192]  # The kernel sends at most 32 KiB at once.
    cdef xg_specific_routes _routes
    cdef u64 _dump_at
    cdef int _dumps_fd
    cdef u64 _deletions_read_at
    cdef public int deletions_fd
    """A socket of `subscribe_to_deletions`, or -1."""

    def __cinit__(self, flows=None, copier=None, u32 queue=0, u32 ifindex=0, int changes_fd=-1,
                  int dumps_fd=-1):
        self._ifindex, self._changes_fd, self._dumps_fd = ifindex, changes_fd, dumps_fd
        self._macs, self.deletions_fd = {}, -1
        if flows is None:
            return
        cdef u8[::1] flows_view = memoryview(flows), copier_view = memoryview(copier)
        if <size_t>flows_view.shape[0] < sizeof(xg_flows):
            raise ValueError(f"flows has {len(flows)} bytes, expected {sizeof(xg_flows)}")
        if <size_t>copier_view.shape[0] < sizeof(xg_copier):
            raise ValueError(f"copier has {len(copier)} bytes, expected {sizeof(xg_copier)}")
        self._views, self._slot = (flows_view, copier_view), queue % XG_FLOW_QUEUES
        self.table, self._copier = <xg_flows *>&flows_view[0], <xg_copier *>&copier_view[0]
        self.table.seed = int.from_bytes(os.urandom(8))

    def end_port(self, unsigned short port):
        """Returns all flows of a port to the stack."""
        if self.table:
            xg_end_leases(self.table, port)

    def close(self):
        """Releases the flow table and the copier."""
        self.table, self._copier, self._views = NULL, NULL, None

    # ---- the headers of replies; these methods need an open table ----

    cdef xg_flow *_send_lease(self, const xg_udp_ends *ends, bint is_neighbour, u64 now) noexcept:
        """Returns what xg_send_lease() does, but without an outdated header."""
        cdef xg_flows *table = self.table
        return xg_revalidate(&self._log, table, xg_send_lease(table, ends, is_neighbour, now), ends)

    cdef inline const u8 *flow_header(self, const xg_udp_ends *ends, const Py_buffer *payload,
                                      u64 now) noexcept:
        """Returns the header of a reply's own flow, or NULL if the reply may not repeat it."""
        cdef xg_flow *flow = self._send_lease(ends, False, now)
        return flow.header if xg_may_repeat(flow, payload.buf, payload.len) else NULL

    cdef const u8 *gateway_header(self, const xg_udp_ends *ends, const Py_buffer *payload,
                                  u64 now) noexcept:
        """Does the same for the header of the neighbour that has delivered the request."""
        cdef xg_flow *entry = self._send_lease(ends, True, now)
        if self._routes.is_wanted and not self._routes.is_current and now >= self._dump_at:
            self._dump_at = now + DUMP_INTERVAL_NS
            xg_load_specific(&self._routes, self._dumps_fd, self._buffer, sizeof(self._buffer))
        if (entry and entry.payload_max > 0 and self.may_share(entry.header, ends)
                and xg_may_repeat(entry, payload.buf, payload.len)):
            return entry.header
        return NULL

    cdef inline bint may_share(self, const u8 *header, const xg_udp_ends *ends) noexcept:
        """Returns whether the routes let a client share a neighbour's header with other clients."""
        return xg_may_share(&self._routes, header, ends)

    cdef inline u32 post_request(self, const xg_udp_ends *ends, u32 length, u64 cookie) noexcept:
        """Requests the header of a socket's next datagram. Returns a CPU for `collect_request`."""
        xg_request_header(self.table, ends, length, cookie)
        return xg_post_request(self.table, self._copier, self._slot)

    cdef inline void collect_request(self, u32 cpu) noexcept:
        """Moves the header that the tc program has copied into the table's request."""
        xg_collect_request(self.table, self._copier, self._slot, cpu)

    # ---- the kernel's notifications ----

    cdef int read_changes(self, u64 now) except -1:
        cdef nlmsghdr *message
        cdef ssize_t left
        if now == self._read_at:
            return 0
        self._read_at = now
        for _ in range(NOTIFICATIONS_MAX):
            left = recv(self._changes_fd, self._buffer, sizeof(self._buffer), MSG_DONTWAIT)
            if left < 0 and errno == ENOBUFS:
                self._has_macs = False
            elif left < 0 and self._has_macs:
                break
            elif left < 0:  # After an overflow, the kernel resumes once the socket is empty.
                self._start_over()
            message = <nlmsghdr *>self._buffer
            while NLMSG_OK(message, left):
                self._on_change(message)
                message = NLMSG_NEXT(message, left)
        return 0

    cdef int _start_over(self) except -1:
        xg_log_change(&self._log, 0)
        self._routes.is_complete = self._routes.is_current = False
        self._macs.clear()
        self._has_macs = True
        xg_request_neighbours(self._changes_fd, self._ifindex)
        return 0

    cdef int _on_change(self, nlmsghdr *message) except -1:
        cdef int kind = message.nlmsg_type
        if kind in (RTM_NEWNEIGH, RTM_DELNEIGH):
            self._on_neighbour(message)
        elif kind in (RTM_NEWROUTE, RTM_DELROUTE, RTM_NEWRULE, RTM_DELRULE):
            xg_log_route(&self._log, message)
            xg_add_specific(&self._routes, message)
            self._routes.is_current = False
        elif kind >= NLMSG_MIN_TYPE:  # IPv4 routes vanish silently with a link, address or nexthop.
            xg_log_change(&self._log, 0)
        return 0

    cdef int _on_neighbour(self, nlmsghdr *message) except -1:
        cdef char address[16]
        cdef u32 length = xg_address_len_of(message)
        cdef u64 mac = 0
        if not xg_read_attribute(xg_attribute(message, NDA_DST), address, length):
            return 0
        cdef u64 former = self._macs.pop(address[:length], 0)
        # The kernel reports a MAC address only while the entry is valid.
        if (message.nlmsg_type == RTM_NEWNEIGH
                and xg_read_attribute(xg_attribute(message, NDA_LLADDR), &mac, 6)):
            self._macs[address[:length]] = mac
        if former and former != mac:
            xg_log_change(&self._log, former)
        return 0

    cdef void read_deletions(self, bint is_idle) noexcept:
        """Reads conntrack's notifications once in a tick, or if no datagram has woken the port."""
        cdef xg_flows *table = self.table
        cdef u64 now = xg_coarse_ns()
        cdef ssize_t size
        if self.deletions_fd < 0 or not table or (now == self._deletions_read_at and not is_idle):
            return
        self._deletions_read_at = now
        for _ in range(NOTIFICATIONS_MAX):
            size = recv(self.deletions_fd, self._buffer, sizeof(self._buffer), MSG_DONTWAIT)
            if size > 0:
                xg_revoke(table, self._buffer, size)
            elif errno == ENOBUFS:
                xg_revoke_all(table)
            else:
                break
