# SPDX-License-Identifier: BSD-2-Clause
# Wraps the forwarder, the event ring reader, the service table and the counter list.
# core.pyx includes this file.


# ---- counters, as listed in csrc/packet/stats.h ----

cdef extern from *:
    """
    #include "packet/stats.h"

    struct xg_counter_name { const char *name, *action, *sentence; };
    #define XG_NAME_ENDING(name, action, sentence) { #name, #action, sentence },
    #define XG_NAME_SIDE(name, sentence) { #name, "", sentence },
    static const struct xg_counter_name xg_counter_names[] = {
        XG_VERDICTS(XG_NAME_ENDING)
        XG_SIDE_COUNTERS(XG_NAME_SIDE)
    };
    """
    struct xg_counter_name:
        const char *name
        const char *action
        const char *sentence
    const xg_counter_name xg_counter_names[]
    enum:
        XG_COUNTERS
        XG_COUNT_handed_over


def counter_list():
    """Returns the data path's counters in the order that they have in the BPF maps.

    Returns:
        A tuple of (name, action, description). The action is "pass", "drop" or "tx" for a verdict,
        and "" for any other counter.
    """
    return tuple(
        (
            xg_counter_names[index].name.decode(),
            xg_counter_names[index].action.decode().lower(),
            xg_counter_names[index].sentence.decode(),
        )
        for index in range(XG_COUNTERS)
    )


cdef tuple COUNTER_NAMES = tuple([name for name, _, _ in counter_list()])


# ---- EventRing: a BPF ring buffer of struct xg_event ----

cdef class EventRing:
    """Reads a BPF ring buffer of 40-byte `struct xg_event` records in bursts.

    Args:
        fd: the map's file descriptor, which must outlive the ring.
        size: the map's max_entries, which is its size in bytes and a power of two.

    Raises:
        OSError: the ring cannot be mapped.
    """

    cdef xg_event_ring *_ring
    cdef size_t _size
    # The read buffer, which grows to the largest `limit` so far. It is reused, because zeroing a
    # new buffer costs more than the read itself.
    cdef bytearray _buffer

    def __cinit__(self, int fd, size_t size):
        check(xg_event_ring_open(fd, size, &self._ring))
        self._size = size
        self._buffer = bytearray()

    def __dealloc__(self):
        xg_event_ring_close(self._ring)

    def read(self, size_t limit):
        """Returns up to `limit` records as (n * 40,) bytes, oldest first.

        The result is empty if the ring holds no record.
        """
        cdef bytearray buffer = self._buffer
        cdef char *data
        cdef size_t count
        limit = min(limit, self._size // sizeof(xg_event))
        if <size_t>len(buffer) < limit * sizeof(xg_event):
            buffer = self._buffer = bytearray(limit * sizeof(xg_event))
        data = buffer
        count = xg_event_ring_read(self._ring, <xg_event *>data, limit)
        return PyBytes_FromStringAndSize(data, count * sizeof(xg_event))


# ---- services ----

SERVICE_TABLE_ENTRIES = XG_SERVICE_BUCKETS  # The number of entries in the BPF map of services.


def sync_service_table(u8[::1] live not None, services not None):
    """Changes a service table that the BPF programs and the loops may be reading.

    Args:
        live: (SERVICE_TABLE_ENTRIES * 24,) bytes.
        services: the services that the table must have, as for `build_service_table`.

    Raises:
        ValueError: `live` has the wrong length, or `build_service_table` rejects `services`.
    """
    cdef const u8[::1] wanted = build_service_table(services, XG_SERVICE_BUCKETS)
    if live.shape[0] != wanted.shape[0]:
        raise ValueError(f"the table is {live.shape[0]} bytes, expected {wanted.shape[0]}")
    check(xg_service_sync(<xg_service *>&live[0], <const xg_service *>&wanted[0],
                          XG_SERVICE_BUCKETS - 1))


def build_service_table(services not None, entries=None):
    """Builds the hash table in which the C code and the BPF programs look up services.

    The table has an entry for each service and an additional entry for each VIP.

    Args:
        services: (n * 24,) bytes of `struct xg_service`, with n at most 4096.
        entries: the size of the table, a power of two. The default is at least 8 * n.

    Returns:
        (entries * 24,) bytes.

    Raises:
        ValueError: `services` has the wrong length, too many services, or a duplicate.
    """
    cdef const u8[::1] view = octets(services)
    cdef Py_ssize_t count = view.shape[0] // <Py_ssize_t>sizeof(xg_service), i
    cdef bytearray buffer
    cdef u8 *out
    cdef int rc
    if view.shape[0] % sizeof(xg_service):
        raise ValueError(f"services are {view.shape[0]} bytes, expected a multiple of 24")
    if count > XG_SERVICES:
        raise ValueError(f"{count} services, expected at most {XG_SERVICES}")
    if entries is None:
        entries = max(8, 1 << (8 * count - 1).bit_length()) if count else 8
    buffer = bytearray(entries * sizeof(xg_service))
    out = buffer
    for i in range(count):
        rc = xg_service_put_both(<xg_service *>out, entries - 1,
                                 <const xg_service *>(&view[i * sizeof(xg_service)]))
        if rc < 0:
            raise ValueError(f"service {i} of {count}: {os.strerror(-rc)}")
    return bytes(buffer)


# ---- Forwarder: frames in, frames and verdicts out ----

cdef int set_tables(xg_forwarder *forwarder, SessionTable table4, SessionTable table6,
                    OwnerStates owners, const u8[::1] templates, const u8[::1] services,
                    const u8[::1] quic) except -1:
    """Points a forwarder at the tables that it reads. The caller must keep them alive."""
    forwarder.table4, forwarder.table6 = table4._table, table6._table
    forwarder.owners = owners._states
    forwarder.templates = <const xg_template *>start(templates)
    forwarder.template_count = templates.shape[0] // sizeof(xg_template)
    forwarder.services = <const xg_service *>start(services)
    forwarder.service_mask = services.shape[0] // sizeof(xg_service) - 1
    if quic is not None:
        need("quic", quic.shape[0], XG_QUIC_LAYOUTS * sizeof(xg_quic_lb))
        forwarder.quic = <const xg_quic_lb *>start(quic)
    return 0


cdef class Forwarder:
    """Classifies and encapsulates bursts of frames on plain buffers, as the AF_XDP loop does.

    The forwarder does no socket lookup in the kernel. Its verdict is the one that a frame gets if
    this host has no socket for the frame. The forwarder is not thread-safe.

    Args:
        host: this host's id.
        table4, table6: the session tables.
        owners: the owner states that the tables use.
        templates: (n * 128,) bytes of `struct xg_template`. The buffer is not copied, and is read
            in each burst.
        services: (n * 24,) bytes of `struct xg_service`.
        flood_template: the index in `templates` of the template for floods, or None.
        own_is_known: whether to pass the sessions that the table assigns to this host, as if the
            kernel had their sockets.
        quic: (8 * 184,) bytes of `struct xg_quic_lb`, or None. The buffer is not copied, and is
            read in each burst.
        can_fragment: whether to fragment a packet without DF that exceeds the path MTU, as the
            AF_XDP loop does. Otherwise its sender gets an ICMP error, as from the XDP program.
            With None, only UDP is fragmented, as on a host without loops.
        receiver: a `TunnelReceiver` that decapsulates tunnel packets for this host. With None,
            tunnel packets are treated like any other packet.
        hand_off: the memory of a `HandOffRules`, or None to hand nothing off. It is not copied.
    """

    cdef xg_forwarder _forwarder
    cdef xg_receiver _receiver
    cdef xg_flood _flood
    cdef u64 _counters[XG_COUNTERS]
    cdef object _keep
    cdef const u8[::1] _templates
    cdef const u8[::1] _services
    cdef const u8[::1] _quic
    cdef const u8[::1] _senders

    def __cinit__(self, u16 host, SessionTable table4 not None, SessionTable table6 not None,
                  OwnerStates owners not None, const u8[::1] templates not None,
                  const u8[::1] services not None, flood_template=None,
                  bint own_is_known=False, const u8[::1] quic=None, can_fragment=True,
                  receiver=None, const u8[::1] hand_off=None):
        if (table4._family, table6._family) != (4, 6):
            raise ValueError("expected an IPv4 table and an IPv6 table, in that order")
        if templates.shape[0] % sizeof(xg_template):
            raise ValueError(f"templates are {templates.shape[0]} bytes, expected a multiple "
                             "of 128")
        if hand_off is not None:
            need("hand_off", hand_off.shape[0], sizeof(xg_hand_off))
            self._forwarder.hand_off = <const xg_hand_off *>&hand_off[0]
        self._keep = (table4, table6, owners, hand_off)
        self._templates, self._quic = templates, quic
        self._services = build_service_table(services)
        self._forwarder.host = host
        set_tables(&self._forwarder, table4, table6, owners, templates, self._services, quic)
        self._flood.group = XG_NO_TEMPLATE if flood_template is None else flood_template
        self._forwarder.flood = &self._flood
        self._forwarder.counters = self._counters
        self._forwarder.kernel = XG_KERNEL_AS_TABLE if own_is_known else XG_KERNEL_NOT_QUERIED
        self._forwarder.can_fragment = bool(can_fragment)
        self._forwarder.can_split = can_fragment is None
        if receiver is not None:
            self._enable_decap(receiver)

    def __repr__(self):
        return f"<Forwarder host {self._forwarder.host}, {self._keep[0]!r}, {self._keep[1]!r}>"

    cdef _enable_decap(self, receiver):
        """Enables the decapsulation of tunnel packets."""
        cdef const u8[::1] senders = octets(receiver.senders)
        copy_in(self._forwarder.address_be, 16, "address", receiver.address)
        copy_in(self._forwarder.flood_group_be, 16, "flood_group", receiver.flood_group)
        copy_in(self._receiver.mac, 6, "mac", receiver.mac)
        if senders.shape[0] % sizeof(xg_sender):
            raise ValueError(f"senders are {senders.shape[0]} bytes, expected a multiple of 64")
        self._senders = senders
        self._receiver.senders = <const xg_sender *>start(senders)
        self._receiver.sender_count = senders.shape[0] // sizeof(xg_sender)
        self._forwarder.tunnel_port_be = network16(u16_of("tunnel port", receiver.port))
        self._forwarder.encapsulation = receiver.encapsulation
        self._forwarder.receiver = &self._receiver

    def forward(self, list frames not None):
        """Processes a burst of at most 64 frames.

        Args:
            frames: a list of bytes, each starting at the Ethernet header.

        Returns:
            A list of (verdict, frame), where the verdict is a counter name and the frame is the
            bytes to pass or send. A frame that needs fragmentation is returned unchanged; call
            `fragments` to split it.

        Raises:
            ValueError: there are more than 64 frames.
        """
        cdef xg_frame burst[64]
        cdef list blocks = [exact_copy(frame, 128) for frame in frames]
        cdef Py_ssize_t count = len(blocks), index
        if count > 64:
            raise ValueError(f"{count} frames, expected at most 64 per burst")
        for index in range(count):
            (<_ExactBuffer>blocks[index]).describe(&burst[index])
        self._forwarder.spare_frames = FRAMES_UNLIMITED
        check(xg_forward_burst(&self._forwarder, burst, count))
        return [
            (
                COUNTER_NAMES[burst[index].result.verdict],
                bytes(frames[index]) if burst[index].result.fragments
                else <bytes>burst[index].data[:burst[index].len],
            )
            for index in range(count)
        ]

    def fragments(self, frame not None):
        """Returns the fragments of a frame for which `forward` gives the verdict "fragmented".

        The list is empty for any other frame. Like `forward`, this method updates the counters.

        Args:
            frame: the bytes starting at the Ethernet header.
        """
        cdef xg_frame whole, fragment
        cdef _ExactBuffer given = exact_copy(frame, 128)
        cdef _ExactBuffer out = exact_copy(b"", 128 + given.length)
        cdef list found = []
        given.describe(&whole)
        self._forwarder.spare_frames = FRAMES_UNLIMITED
        check(xg_forward_burst(&self._forwarder, &whole, 1))
        while whole.result.fragments:
            fragment.data, fragment.headroom = out.start + 128, 128
            fragment.len = given.length
            check(xg_forward_fragment(&self._forwarder, &whole, &fragment))
            found.append(<bytes>fragment.data[:fragment.len])
        return found

    def counters(self):
        """Returns each counter's total since the forwarder was created, by name."""
        return dict(zip(COUNTER_NAMES, self._counters))
