# SPDX-License-Identifier: BSD-2-Clause
# Wraps the event ring reader, the service table and the counter list.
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
