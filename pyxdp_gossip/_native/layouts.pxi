# SPDX-License-Identifier: BSD-2-Clause
# Exposes the field offsets of the shared C structs to structs.py. It also packs `struct xg_event`
# in compiled code, because events occur by the million. core.pyx includes this file.


cdef int copy_in(void *field, size_t size, object name, object value) except -1:
    """Copies bytes into a field. Raises ValueError unless the lengths are equal."""
    cdef bytes whole = content(value)
    need(name, len(whole), size)
    memcpy(field, <const char *>whole, size)
    return 0


cdef bytes copy_out(const void *field, size_t size):
    return PyBytes_FromStringAndSize(<const char *>field, size)


cdef const u8 *first_of(const u8[::1] data, object name, size_t size) except NULL:
    if <size_t>data.shape[0] < size:
        raise ValueError(f"struct {name} is {data.shape[0]} bytes, expected {size}")
    return &data[0]


cdef Py_ssize_t count_rows(Py_ssize_t length, Py_ssize_t size) except -1:
    """Returns the number of rows in a buffer. Raises ValueError if the last one is partial."""
    if length % size:
        raise ValueError(f"the buffer is {length} bytes, expected a multiple of {size}")
    return length // size


def pack_event(u8 kind, u8 family, u16 slot, port_be not None, address not None, u64 at_ns,
               u16 host=0, u32 seq=0, u32 ack=0):
    """Packs a `struct xg_event` like `EventStruct(...).pack()`, but without building the tuple.

    Skipping the tuple saves time when an event is packed for each of a million sockets.
    """
    cdef xg_event event
    event.kind, event.family, event.slot, event.host = kind, family, slot, host
    event.seq, event.ack, event.at_ns = seq, ack, at_ns
    copy_in(&event.port_be, sizeof(event.port_be), "port", port_be)
    copy_in(event.address, sizeof(event.address), "address", address)
    return copy_out(&event, sizeof(event))


cdef tuple event_fields(const u8 *data):
    """Returns the fields of a packed event in the order of `EventStruct`."""
    cdef xg_event event
    memcpy(&event, data, sizeof(event))
    return (
        event.kind,
        event.family,
        event.slot,
        network16(event.port_be),
        event.host,
        event.seq,
        event.ack,
        copy_out(event.address, sizeof(event.address)),
        event.at_ns,
    )


class EventStruct(NamedTuple):
    """`struct xg_event` of csrc/packet/xg_types.h: one record in the rings, dumps and logs.

    This class has the interface of `structs.Struct`, but is compiled.
    """

    kind: int
    family: int
    slot: int
    client_port: int
    host: int
    seq: int
    ack: int
    address: bytes
    at: int

    size = sizeof(xg_event)

    def pack(self):
        return pack_event(self.kind, self.family, self.slot, self.client_port.to_bytes(2, "big"),
                          self.address, self.at, self.host, self.seq, self.ack)

    @classmethod
    def unpack(cls, data not None):
        return cls._make(event_fields(first_of(octets(data), "xg_event", sizeof(xg_event))))

    @classmethod
    def iter_unpack(cls, rows not None):
        """Unpacks an array of events.

        A storm of misses produces thousands of events, so they are read in place without slicing.
        """
        cdef const u8[::1] view = octets(rows)
        cdef Py_ssize_t count = count_rows(view.shape[0], sizeof(xg_event)), i
        return iter([cls._make(event_fields(&view[i * sizeof(xg_event)])) for i in range(count)])


cdef extern from *:
    """
    #include "packet/xsk_filters.h"

    #define XG_FIELD(type, part, name) \\
        { #type, #name, sizeof(struct type), offsetof(struct type, name), \\
          sizeof(((struct type *)0)->name), sizeof(part) },

    static const struct xg_field {
        const char *type, *name;
        size_t whole, start, size, step;
    } xg_fields[] = {
    #include "struct_fields.h" /* setup.py writes it, from the headers */
    };
    #define XG_FIELDS (sizeof(xg_fields) / sizeof(xg_fields[0]))
    """
    struct xg_field:
        const char *type
        const char *name
        size_t whole
        size_t start
        size_t size
        size_t step
    const xg_field xg_fields[]
    size_t XG_FIELDS


def c_structs():
    """Returns the layouts of the shared C structs, with all offsets and sizes in bytes.

    The result has the form {struct name: (size, {field name: (offset, size, element size)})}.
    """
    cdef const xg_field *field
    structs = {}
    for i in range(XG_FIELDS):
        field = &xg_fields[i]
        _, fields = structs.setdefault(field.type.decode(), (field.whole, {}))
        fields[field.name.decode()] = field.start, field.size, field.step
    return structs


NO_TEMPLATE = XG_NO_TEMPLATE
STAMP_MAGIC = XG_STAMP_MAGIC


cdef extern from "packet/reset_rules.h" nogil:
    const u64 SYN_TAG, SYN_PASS_FOR_RESET, PASSED_SEQ
    u16 PASSED_TIME(u64 ns) noexcept

    struct xg_table_header:
        u64 hash_key[2]

    struct event_dedup:
        u32 tag, seq, ack

    struct xg_lost_client:
        u64 flooded_ns
        u16 owner
        bint is_done, is_reset, has_data


def hash_key_in(header not None):
    """Returns the hash key of the `struct xg_table_header` at the start of a buffer."""
    cdef xg_table_header found
    memcpy(&found, first_of(octets(header), "xg_table_header", sizeof(found)), sizeof(found))
    return copy_out(found.hash_key, sizeof(found.hash_key))


def last_miss_in(entry not None, u64 hashed):
    """Returns the seq and ack of a `struct event_dedup`, or None if it is another session's."""
    cdef event_dedup miss
    copy_in(&miss, sizeof(miss), "struct event_dedup", entry)
    return (miss.seq, miss.ack) if miss.tag == hashed >> 32 else None


def lost_client_flags(entry not None, since_ns=0):
    """Returns `is_done`, `is_reset` and `has_data` of a `struct xg_lost_client`.

    All are false if the client was flooded before `since_ns`.
    """
    cdef xg_lost_client client
    copy_in(&client, sizeof(client), "struct xg_lost_client", entry)
    if client.flooded_ns < since_ns:
        return False, False, False
    return client.is_done, client.is_reset, client.has_data


def as_unclaimed(entry not None):
    """Backdates a `struct xg_lost_client`, so that xg_miss_cause() passes its retransmissions.

    Returns None for a failed host's client, which follows that host's reset policy.
    """
    cdef xg_lost_client client
    copy_in(&client, sizeof(client), "struct xg_lost_client", entry)
    client.flooded_ns = 0
    return (<char *>&client)[:sizeof(client)] if client.owner == XG_HOST_UNOWNED else None


def pass_for_reset_entry(u64 hashed, u32 seq, long long now_ns):
    """Returns the entry for the cache of accepted SYNs that passes a session to the stack."""
    return hashed & SYN_TAG | SYN_PASS_FOR_RESET | seq & PASSED_SEQ | PASSED_TIME(now_ns)


def publish_config(u8[::1] live not None, config not None):
    """Overwrites the `struct xg_config` that the BPF programs read, except for its heartbeat.

    Args:
        live: a writable buffer that begins with the struct.
    """
    cdef xg_config wanted
    cdef xg_config *current = <xg_config *>first_of(live, "xg_config", sizeof(xg_config))
    memcpy(&wanted, first_of(octets(config.pack()), "xg_config", sizeof(wanted)), sizeof(wanted))
    xg_config_publish(current, &wanted)


def set_heartbeat(u8[::1] live not None, u64 now_ns):
    """Publishes, in a single store, the CLOCK_MONOTONIC time at which the agent last ran.

    Args:
        live: a writable buffer that begins with the `struct xg_config`.
    """
    xg_config_set_heartbeat(<xg_config *>first_of(live, "xg_config", sizeof(xg_config)), now_ns)


cdef extern from * nogil:
    enum:
        __ATOMIC_RELAXED
        __ATOMIC_RELEASE

    u64 __atomic_fetch_add(u64 *word, u64 value, int order) noexcept
    void __atomic_thread_fence(int order) noexcept


def order_stores():
    """Makes this thread's earlier stores visible before its later ones.

    A system call that updates a BPF array is no barrier: it only copies the value
    (`array_map_update_elem()` in kernel/bpf/arraymap.c).
    """
    __atomic_thread_fence(__ATOMIC_RELEASE)


def increment(u64[::1] counters not None, size_t index):
    """Atomically adds 1 to a 64-bit counter that the BPF programs also add to."""
    if index >= <size_t>counters.shape[0]:
        raise IndexError(f"counter index is {index}, expected less than {counters.shape[0]}")
    __atomic_fetch_add(&counters[index], 1, __ATOMIC_RELAXED)
