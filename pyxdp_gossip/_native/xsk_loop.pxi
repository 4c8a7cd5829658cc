# SPDX-License-Identifier: BSD-2-Clause
# Wraps the AF_XDP loop, its flood destinations and its counters. core.pyx includes this file.
# __init__.pyi documents the methods of FloodList and XskLoop.


cdef extern from "loop/xsk_loop.h" nogil:
    enum:
        XG_CPU_COUNTERS
        XG_QUEUES
        XG_QUEUE_COUNTERS

    struct xg_queue:
        u64 redirected
        u64 consumed
        u64 counters[XG_QUEUE_COUNTERS]

    struct xg_loop_rings:
        xsk_ring_prod *fill
        xsk_ring_cons *completion
        xsk_ring_cons *rx
        xsk_ring_prod *tx
        u8 *umem
        u64 first_frame
        u32 frames
        u32 frame_size
        u32 driver_frames
        u32 buffers
        u32 busy_poll
        u32 always_kick
        u32 burst
        int fd

    struct xg_loop_frames:
        u32 free
        u32 receiving
        u32 sending

    struct xsk_ring_prod
    struct xsk_ring_cons
    struct xg_xsk_loop
    void xg_queue_abandon(xg_queue *queue) noexcept
    int xg_xsk_loop_create(xg_xsk_loop **loop, const xg_loop_rings *rings,
                           const xg_forwarder *forwarder, xg_queue *queue) noexcept
    void xg_xsk_loop_destroy(xg_xsk_loop *loop) noexcept
    void xg_xsk_loop_refill(xg_xsk_loop *loop) noexcept
    int xg_xsk_loop_run(xg_xsk_loop *loop) noexcept
    void xg_xsk_loop_revoke_credit(xg_xsk_loop *loop) noexcept
    void xg_xsk_loop_stop(xg_xsk_loop *loop) noexcept
    int xg_xsk_loop_frames(const xg_xsk_loop *loop, xg_loop_frames *frames) noexcept


QUEUES = XG_QUEUES
QUEUE_BYTES = sizeof(xg_queue)


def sum_counters(per_cpu not None, queues not None):
    """Sums the data path's counters over the XDP program's CPUs and the AF_XDP loops.

    Args:
        per_cpu: one `struct xg_counters` for each CPU, as read from the per-CPU map.
        queues: (n * QUEUE_BYTES,) bytes, an array of `struct xg_queue`.

    Returns:
        One total for each counter, in the order of `counter_list`.

    Raises:
        ValueError: a buffer's length is not a multiple of its row size.
    """
    cdef const u8[::1] cpu_view = octets(per_cpu)
    cdef const u8[::1] queue_view = octets(queues)
    cdef u64 sums[XG_COUNTERS]
    cdef u64 handed_over = 0
    cdef const u64 *words
    cdef const xg_queue *queue
    cdef Py_ssize_t cpu_bytes = XG_CPU_COUNTERS * sizeof(u64)
    cdef Py_ssize_t cpus = count_rows(cpu_view.shape[0], cpu_bytes)
    cdef Py_ssize_t count = count_rows(queue_view.shape[0], sizeof(xg_queue))
    cdef Py_ssize_t row, index
    for index in range(XG_COUNTERS):
        sums[index] = 0
    for row in range(cpus):
        words = <const u64 *>(&cpu_view[row * cpu_bytes])
        for index in range(XG_CPU_COUNTERS):
            sums[index] += words[index]
    for row in range(count):
        queue = <const xg_queue *>(&queue_view[row * sizeof(xg_queue)])
        handed_over += queue.redirected
        for index in range(XG_COUNTERS):
            sums[index] += queue.counters[index]
    sums[XG_COUNT_handed_over] = handed_over
    return tuple([sums[index] for index in range(XG_COUNTERS)])


def queue_progress(queues not None):
    """Returns the progress of each RX queue's AF_XDP loop.

    Args:
        queues: (n * QUEUE_BYTES,) bytes, an array of `struct xg_queue`.

    Returns:
        For each queue, the number of frames redirected to its loop, and the number that the loop
        has consumed or lost. The list ends with the last queue that received any frame.

    Raises:
        ValueError: the buffer's length is not a multiple of QUEUE_BYTES.
    """
    cdef const u8[::1] view = octets(queues)
    cdef const xg_queue *rows = <const xg_queue *>start(view)
    cdef Py_ssize_t count = count_rows(view.shape[0], sizeof(xg_queue)), i
    found = [(rows[i].redirected, rows[i].consumed) for i in range(count)]
    while found and found[-1] == (0, 0):
        found.pop()
    return found


SERVICES_PER_ROW = XG_SERVICES_PER_ROW
SERVICE_ROW_BYTES = sizeof(xg_service_row)


def sum_service_row(per_cpu not None):
    """Sums the counters of one row of 512 services over all CPUs.

    Args:
        per_cpu: (cpus * SERVICE_ROW_BYTES,) bytes, as read from the per-CPU map.

    Returns:
        The (strays, misses) of each service, in slot order.

    Raises:
        ValueError: the buffer's length is not a multiple of SERVICE_ROW_BYTES.
    """
    cdef const u8[::1] view = octets(per_cpu)
    cdef const xg_service_row *row
    cdef xg_service_row sums
    cdef Py_ssize_t at, i
    memset(&sums, 0, sizeof(sums))
    for at in range(count_rows(view.shape[0], sizeof(sums))):
        row = <const xg_service_row *>start(view) + at
        for i in range(XG_SERVICES_PER_ROW):
            sums.of[i].strays += row.of[i].strays
            sums.of[i].misses += row.of[i].misses
    return [(sums.of[i].strays, sums.of[i].misses) for i in range(XG_SERVICES_PER_ROW)]


def release_dead_queues(u8[::1] queues not None):
    """Revokes the credit of queues whose loops no longer exist, so that XDP stops redirecting.

    A queue's credit is the number of frames that the XDP program may redirect to its loop. Frames
    that the loops of a dead process left unread are counted as lost.

    Args:
        queues: (n * QUEUE_BYTES,) writable bytes.

    Raises:
        ValueError: the buffer's length is not a multiple of QUEUE_BYTES.
    """
    cdef Py_ssize_t at
    for at in range(count_rows(queues.shape[0], sizeof(xg_queue))):
        xg_queue_abandon(<xg_queue *>&queues[at * sizeof(xg_queue)])


cdef class FloodList:
    """The destinations of a flood: the multicast group, and each host outside that group."""

    cdef xg_flood _list

    def __cinit__(self):
        self._list.group = XG_NO_TEMPLATE

    def set(self, group, copies not None):
        cdef u16 to[XG_FLOOD_COPIES]
        cdef list indices = [u16_of("template index", index) for index in copies]
        if len(indices) > XG_FLOOD_COPIES:
            raise ValueError(f"{len(indices)} flood copies, expected at most {XG_FLOOD_COPIES}")
        for i, index in enumerate(indices):
            to[i] = index
        group = XG_NO_TEMPLATE if group is None else u16_of("template index", group)
        xg_flood_publish(&self._list, group, to, <u16>len(indices))

    @property
    def first(self):
        if self._list.group != XG_NO_TEMPLATE:
            return self._list.group
        return self._list.to[0] if self._list.copies else None


cdef class XskLoop:
    """The AF_XDP loop of one RX queue, which receives, forwards, sends, reaps and refills.

    The constructor fills the fill ring and publishes the loop's credit, which is the number of
    frames that the XDP program may redirect to the loop. One thread calls `run`, which releases the
    GIL. Any other thread may call `revoke_credit` and `stop`. After `close`, all three methods
    raise RuntimeError.
    """

    cdef xg_xsk_loop *_loop
    cdef object _keep
    cdef u8[::1] _queue
    cdef const u8[::1] _templates
    cdef const u8[::1] _services
    cdef const u8[::1] _quic
    cdef bint _running

    def __cinit__(self, *, u16 host, SessionTable table4 not None, SessionTable table6 not None,
                  OwnerStates owners not None, const u8[::1] templates not None,
                  const u8[::1] services not None, const u8[::1] quic not None,
                  FloodList flood not None,
                  bytes address not None, u16 tunnel_port, u8 encapsulation, u32 too_big_rate_pps,
                  u8[::1] queue not None,
                  size_t fill, size_t completion, size_t rx, size_t tx, size_t umem,
                  u64 first_frame, u32 frames, u32 frame_size, u32 driver_frames, int fd,
                  bint busy_poll=False, u32 buffers=1, bint always_kick=False, u32 burst=0,
                  u16 vlan=0, keep=None):
        cdef xg_forwarder forwarder
        cdef xg_loop_rings rings
        memset(&forwarder, 0, sizeof(forwarder))  # Zero means "none" in every field not set below.
        need("queue", queue.shape[0], sizeof(xg_queue))
        copy_in(forwarder.address_be, sizeof(forwarder.address_be), "address", address)
        need("services", services.shape[0], SERVICE_TABLE_ENTRIES * sizeof(xg_service))
        self._keep = (table4, table6, owners, flood, keep)
        self._queue, self._templates = queue, templates
        self._services, self._quic = services, quic
        set_tables(&forwarder, table4, table6, owners, templates, services, quic)
        forwarder.host = host
        forwarder.tunnel_port_be = network16(tunnel_port)
        forwarder.encapsulation = encapsulation
        forwarder.flood = &flood._list
        forwarder.kernel = XG_KERNEL_NOT_QUERIED
        forwarder.icmp_limit.interval_ns = 1000000000 // too_big_rate_pps if too_big_rate_pps else 0
        forwarder.vlan = vlan
        rings.fill, rings.completion = <xsk_ring_prod *>fill, <xsk_ring_cons *>completion
        rings.rx, rings.tx = <xsk_ring_cons *>rx, <xsk_ring_prod *>tx
        rings.umem = <u8 *>umem
        rings.first_frame, rings.frames, rings.frame_size = first_frame, frames, frame_size
        rings.driver_frames, rings.fd, rings.busy_poll = driver_frames, fd, busy_poll
        rings.buffers = buffers
        rings.always_kick, rings.burst = always_kick, burst
        check(xg_xsk_loop_create(&self._loop, &rings, &forwarder, <xg_queue *>&queue[0]))
        xg_xsk_loop_refill(self._loop)

    def __dealloc__(self):
        xg_xsk_loop_destroy(self._loop)

    cdef xg_xsk_loop *_open(self) except NULL:
        if self._loop == NULL:
            raise RuntimeError("the loop is closed")
        return self._loop

    cdef int _check_stopped(self) except -1:
        self._open()
        if self._running:
            raise RuntimeError("the loop is already running in another thread")
        return 0

    def run(self):
        cdef int rc
        self._check_stopped()
        self._running = True
        with nogil:
            rc = xg_xsk_loop_run(self._loop)
        self._running = False
        check(rc)

    def revoke_credit(self):
        xg_xsk_loop_revoke_credit(self._open())

    def stop(self):
        xg_xsk_loop_stop(self._open())

    def frames(self):
        cdef xg_loop_frames frames
        self._check_stopped()
        check(xg_xsk_loop_frames(self._loop, &frames))
        return frames.free, frames.receiving, frames.sending

    def close(self):
        if self._loop != NULL:
            self._check_stopped()
            xg_xsk_loop_destroy(self._loop)
            self._loop = NULL
