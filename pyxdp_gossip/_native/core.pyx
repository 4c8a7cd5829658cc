# SPDX-License-Identifier: BSD-2-Clause
# cython: language_level=3, embedsignature=False
"""Wraps the C code: checks every argument, owns the memory, and turns -errno into exceptions.

Each class has a single writer, so call its methods from one thread at a time. The exception is
`SessionTable.find_burst`, which may run in any thread concurrently with the writer.
"""

import operator
import os
import sys
import warnings
import weakref
from array import array
from dataclasses import dataclass
from math import ceil
from socket import AF_INET, AF_INET6, inet_ntop
from typing import NamedTuple

cimport cython
from cpython.buffer cimport PyBUF_FORMAT, PyBUF_ND, PyBUF_WRITABLE
from cpython.bytes cimport PyBytes_AsString, PyBytes_FromStringAndSize
from cpython.object cimport PyObject_GenericSetAttr, PyTypeObject
from cpython.ref cimport Py_REFCNT
from libc.errno cimport EBADMSG, EINVAL, ENOSPC, errno
from cpython.unicode cimport PyUnicode_AsUTF8AndSize
from libc.stdlib cimport free, malloc, realloc
from libc.string cimport memchr, memcmp, memcpy, memset, strncmp
from posix.mman cimport (MAP_ANONYMOUS, MAP_FAILED, MAP_FIXED, MAP_POPULATE, MAP_PRIVATE,
                         MAP_SHARED, PROT_READ, PROT_WRITE, mmap)
from posix.stat cimport stat, struct_stat
from posix.time cimport CLOCK_MONOTONIC_COARSE, clock_gettime, timespec

cdef enum:
    # The lookup result for a session that has no valid entry. The value lies above every host id
    # and below XG_HOST_UNOWNED, so it collides with neither.
    XG_HOST_ABSENT = 65534
    # The `spare_frames` of a forwarder that works on plain buffers. Unlike an AF_XDP loop, such a
    # forwarder never runs out of frames for fragments.
    FRAMES_UNLIMITED = 0xffffffff

ABSENT = XG_HOST_ABSENT  # find_burst returns this for a session without a valid entry.
UNOWNED = XG_HOST_UNOWNED  # find_burst and get report this owner if no host has the session.
# The flag of an entry whose session is closed, but which is kept for the session's last packets.
LINGER = XG_META_LINGER
# In a translation table, this value marks a service that this host does not have.
SERVICE_UNKNOWN = XG_SERVICE_UNKNOWN
OWNER_STATES_BYTES = XG_OWNERS * sizeof(xg_owner_state)
EVENT_BYTES = sizeof(xg_event)
HASH_KEY_BYTES = 16

# The number of changes of one owner's epoch after which every table is swept. An entry is valid
# only while it has its owner's epoch. Epochs have 8 bits, so without the sweep a stale entry would
# become valid again when the epoch wraps around. The value is a little below 256, because the
# entries of the previous epoch can be valid too.
EPOCHS_BETWEEN_SWEEPS = 250

# The most bytes that one call of `encode` can produce: a close record and an OPEN record for each
# pending session, plus six section headers.
ENCODE_MAX = XG_BATCH_MAX * 2 * XG_RECORD6_LEN + 6 * XG_SECTION_HEADER_LEN
SECTION_MIN = XG_RECORD6_LEN + XG_SECTION_HEADER_LEN  # The smallest section that fits any record.
# The default number of buckets per digest, which takes 8 KiB per owner. With a million sessions,
# the records of one digest bucket fill about six datagrams.
DIGEST_BUCKETS = 1024
SECTION_MAX = 65535 + XG_SECTION_HEADER_LEN  # A section's length field has 16 bits.


# ---- arguments ----

cdef int check(int rc) except -1:
    """Raises OSError if `rc` is negative. All C return codes become OSError here."""
    if rc < 0:
        raise OSError(-rc, os.strerror(-rc))
    return rc


cdef object byte_view(object data):
    """Returns a `memoryview` of the bytes of any contiguous buffer."""
    if isinstance(data, str):
        raise TypeError(f"{data!r}: expected bytes; convert a session with session_key()")
    view = memoryview(data)
    if view.itemsize > 1:
        codes = "".join(view.format.split(":")[::2])  # A field's name is between colons (PEP 3118).
        if "O" in codes or "w" in codes:
            raise TypeError("the array holds objects or texts, expected bytes; concatenate keys "
                            'with b"".join(), or convert sessions with session_keys()')
    return view.cast("B")


cdef const u8[::1] octets(object data):
    """Returns a typed view of the bytes of any contiguous buffer."""
    return data if isinstance(data, bytes) else byte_view(data)


cdef bytes content(object data):
    """Returns a buffer as `bytes`, for hot paths where creating a view would cost too much."""
    return data if type(data) is bytes else byte_view(data).tobytes()


cdef const u8 *start(const u8[::1] view) noexcept nogil:
    return &view[0] if view.shape[0] else NULL


cdef int need(object name, Py_ssize_t length, Py_ssize_t expected) except -1:
    if length != expected:
        raise ValueError(f"{name} is {length} bytes, expected {expected}")
    return 0


cdef u16 host_of(object host, bint unowned_allowed=False) except? 0:
    if not 0 <= host <= XG_HOST_MAX and not (unowned_allowed and host == XG_HOST_UNOWNED):
        raise ValueError(f"host is {host}, expected 0..{XG_HOST_MAX}")
    return host


cdef u32 low32(object number) except? 0:
    """Returns the low 32 bits, because times and log positions are compared modulo 2^32."""
    if number < 0:
        raise ValueError(f"{number} is negative")
    return number & 0xFFFFFFFF


cdef u16 u16_of(object name, object number) except? 0:
    if not 0 <= number <= 0xFFFF:
        raise ValueError(f"{name} is {number}, expected 0..65535")
    return number


cdef tuple client_of(const u64 *key, int family):
    """Returns the client address, client port and service slot of a key."""
    cdef const xg_key4 *key4 = <const xg_key4 *>key
    cdef const xg_key6 *key6 = <const xg_key6 *>key
    if family == 4:
        address, port_be, slot = copy_out(&key4.address_be, 4), key4.port_be, key4.slot
    else:
        address, port_be, slot = copy_out(key6.address, 16), key6.port_be, key6.slot
    return address, network16(port_be), slot


def session_hash(hash_key not None, key not None):
    """Returns the SipHash-1-3 of a session key.

    The low 32 bits select the buckets, and the high 32 bits are the entry's check value.

    Args:
        hash_key: (16,) bytes.
        key: (8,) or (24,) bytes.

    Raises:
        ValueError: a length is wrong.

    Source: Aumasson, Bernstein, "SipHash: a fast short-input PRF", 2012.
    """
    cdef const u8[::1] view = octets(key)
    cdef u64 words[XG_KEY_WORDS_MAX]
    cdef u64 secret_words[2]
    copy_in(secret_words, sizeof(secret_words), "hash key", hash_key)
    if view.shape[0] == 8:
        memcpy(words, &view[0], 8)
        return xg_hash4(secret_words, words[0])
    need("key", view.shape[0], 24)
    memcpy(words, &view[0], 24)
    return xg_hash6(secret_words, words)


include "constants.pxi"
include "session_keys.pxi"
include "owners.pxi"
include "table.pxi"
include "table_reading.pxi"
include "table_rebuild.pxi"
include "table_search.pxi"
include "exact_buffer.pxi"
include "ownership_log.pxi"
include "quic.pxi"
include "packets.pxi"
include "places.pxi"
include "forwarder.pxi"
include "xsk_loop.pxi"
include "layouts.pxi"
include "explain.pxi"
include "datagrams.pxi"
include "replay_window.pxi"
include "fast_path.pxi"
