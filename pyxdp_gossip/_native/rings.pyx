# SPDX-License-Identifier: BSD-2-Clause
# cython: language_level=3, embedsignature=False
"""Wraps the four rings of an AF_XDP socket for use in bursts, on top of <xdp/xsk.h>.

libxdp owns the ring structs, and each ring object is given the address of its struct. Use a ring
from one thread at a time. After `detach` every call raises, so no call can read memory that was
unmapped with the socket.

Reading or building a list can run arbitrary Python code (`__index__`, the garbage collector), and
that code may detach the ring. Values are therefore staged in a private buffer, and the ring itself
is accessed only while no Python code can run.
"""

from array import array

from cpython.mem cimport PyMem_Free, PyMem_Malloc
from cpython.number cimport PyNumber_Index

ctypedef unsigned char u8
ctypedef unsigned int u32
ctypedef unsigned long long u64

cdef extern from "xdp/xsk.h" nogil:
    """
    /* Returns the number of entries that were not peeked yet. xsk_cons_nb_avail() rereads the
     * kernel's producer index only when its cached entries run out. A burst is expensive in
     * Python, so this function always rereads the index. */
    static inline __u32 xg_cons_fresh(struct xsk_ring_cons *ring)
    {
        ring->cached_prod = __atomic_load_n(ring->producer, __ATOMIC_ACQUIRE);
        return ring->cached_prod - ring->cached_cons;
    }

    /* Works like xg_cons_fresh(), unless `wanted` entries are known to wait. The kernel writes
     * the producer index for each packet, so reading it is a cache miss. */
    static inline __u32 xg_cons_enough(struct xsk_ring_cons *ring, __u32 wanted)
    {
        const __u32 known = ring->cached_prod - ring->cached_cons;

        return known >= wanted ? known : xg_cons_fresh(ring);
    }

    /* Returns the number of entries that the kernel has not consumed yet. */
    static inline __u32 xg_prod_waiting(const struct xsk_ring_prod *ring)
    {
        return *ring->producer - __atomic_load_n(ring->consumer, __ATOMIC_ACQUIRE);
    }
    """
    struct xdp_desc:
        u64 addr
        u32 len "len"
        u32 options
    struct xsk_ring_prod:
        u32 size
        u32 *producer
    struct xsk_ring_cons:
        u32 size
        u32 *producer
    u32 xg_cons_fresh(xsk_ring_cons *ring) noexcept
    u32 xg_cons_enough(xsk_ring_cons *ring, u32 wanted) noexcept
    u32 xg_prod_waiting(const xsk_ring_prod *ring) noexcept
    u32 xsk_prod_nb_free(xsk_ring_prod *ring, u32 wanted) noexcept
    u32 xsk_ring_prod__reserve(xsk_ring_prod *ring, u32 count, u32 *index) noexcept
    void xsk_ring_prod__submit(xsk_ring_prod *ring, u32 count) noexcept
    int xsk_ring_prod__needs_wakeup(const xsk_ring_prod *ring) noexcept
    u32 xsk_ring_cons__peek(xsk_ring_cons *ring, u32 count, u32 *index) noexcept
    void xsk_ring_cons__cancel(xsk_ring_cons *ring, u32 count) noexcept
    void xsk_ring_cons__release(xsk_ring_cons *ring, u32 count) noexcept
    u64 *fill_addr "xsk_ring_prod__fill_addr"(xsk_ring_prod *ring, u32 index) noexcept
    xdp_desc *tx_desc "xsk_ring_prod__tx_desc"(xsk_ring_prod *ring, u32 index) noexcept
    const u64 *comp_addr "xsk_ring_cons__comp_addr"(const xsk_ring_cons *r, u32 index) noexcept
    const xdp_desc *rx_desc "xsk_ring_cons__rx_desc"(const xsk_ring_cons *r, u32 index) noexcept


FORKED = "an AF_XDP socket cannot be used in a forked child: open it after the fork"


cdef u32 count_of(object count, u32 most, object of_what) except? 0xFFFFFFFF:
    count = PyNumber_Index(count)  # This rejects floats, which C would truncate.
    if not 0 <= count <= most:
        raise ValueError(f"count is {count}, expected 0..{most} ({of_what})")
    return count


cdef u64 word_of(object number) except? 0xFFFFFFFFFFFFFFFF:
    try:
        return PyNumber_Index(number)
    except OverflowError:
        raise ValueError(f"{number} is outside the UMEM") from None


cdef class _Ring:
    """The base class of all rings.

    It owns the staging buffer `_words`, and records whether the ring was detached in a forked
    child.
    """

    cdef u64 *_words
    cdef bint _forked

    cdef int _make_words(self, u32 entries, u32 words_each) except -1:
        self._words = <u64 *>PyMem_Malloc(<size_t>entries * words_each * sizeof(u64))
        if self._words == NULL:
            raise MemoryError
        return 0

    def __dealloc__(self):
        PyMem_Free(self._words)

    cdef int _raise_detached(self) except -1:
        if self._forked:
            raise RuntimeError(FORKED)
        raise ValueError("the ring's socket is closed")


cdef class _Producer(_Ring):
    """The base of the fill and TX rings. Entries are reserved, written and submitted in order."""

    cdef xsk_ring_prod *_ring
    cdef u64 _umem_bytes
    cdef u64 _frame_size
    cdef u32 _next  # The index of the next entry to write.
    cdef u32 _reserved  # The number of entries that are reserved but not yet written.
    cdef u32 _written  # The number of entries that are written but not yet submitted.

    cdef int _attach(self, size_t address, u64 umem_bytes, u64 frame_size, u32 words) except -1:
        self._ring = <xsk_ring_prod *>address
        self._umem_bytes = umem_bytes
        self._frame_size = frame_size
        if self._ring == NULL:
            self._raise_detached()
        return self._make_words(self._ring.size, words)

    cdef xsk_ring_prod *_open(self) except NULL:
        if self._ring == NULL:
            self._raise_detached()
        return self._ring

    def detach(self, bint forked=False):
        """Detaches this object from the ring, so that later calls raise an exception.

        Call this method before the ring is unmapped. In a forked child, call it with `forked=True`.
        """
        self._ring = NULL
        self._forked = forked

    @property
    def size(self):
        """The number of entries, a power of two."""
        return self._open().size

    @property
    def free(self):
        """The number of entries that can be reserved."""
        cdef xsk_ring_prod *ring = self._open()
        return xsk_prod_nb_free(ring, ring.size)

    @property
    def needs_wakeup(self):
        """Whether the kernel needs a system call (`XskSocket.wakeup`) to process this ring."""
        return bool(xsk_ring_prod__needs_wakeup(self._open()))

    def reserve(self, count):
        """Reserves `count` entries, or none if fewer than `count` are free.

        Returns:
            `count` or 0.

        Raises:
            ValueError: `count` exceeds the ring's size.
        """
        cdef u32 wanted = count_of(count, self._open().size, "the ring's size")
        cdef xsk_ring_prod *ring = self._open()
        cdef u32 index = 0
        if wanted == 0 or xsk_ring_prod__reserve(ring, wanted, &index) != wanted:
            return 0
        if self._reserved == 0:
            self._next = index
        self._reserved += wanted
        return wanted

    def submit(self, count):
        """Submits the first `count` written entries to the kernel.

        Raises:
            ValueError: fewer than `count` entries were written.
        """
        cdef u32 number = count_of(count, self._written, "entries written but not yet submitted")
        cdef xsk_ring_prod *ring = self._open()
        # Check again, because count_of() can run Python code that calls submit().
        if number > self._written:
            raise ValueError(f"count is {number}, expected 0..{self._written}")
        self._written -= number
        xsk_ring_prod__submit(ring, number)

    cdef int _check_reserved(self, Py_ssize_t count) except -1:
        self._open()
        if count > self._reserved:
            raise ValueError(f"cannot write {count} entries: only {self._reserved} are reserved")
        return 0

    cdef u32 _load(self, object values, u32 words_each) except? 0xFFFFFFFF:
        """Stages `values` in `_words` without touching the ring. Returns the number of entries."""
        cdef const u64[::1] view
        cdef Py_ssize_t count, i
        if not isinstance(values, (list, tuple)):
            view = values
            if view.shape[0] % words_each:
                raise ValueError(f"{view.shape[0]} words, expected {words_each} per entry")
            count = view.shape[0] // words_each
            self._check_reserved(count)
            for i in range(view.shape[0]):
                self._words[i] = view[i]
            return count
        values = tuple(values)  # Unlike a list, a tuple cannot change length during the loop.
        count = len(values)
        self._check_reserved(count)
        for i in range(count):
            if words_each == 1:
                self._words[i] = word_of(values[i])
            else:
                address, length = values[i]
                self._words[2 * i], self._words[2 * i + 1] = word_of(address), word_of(length)
        self._check_reserved(count)
        return count

    cdef int _wrote(self, u32 count) except -1:
        self._next += count
        self._reserved -= count
        self._written += count
        return 0


cdef class FillRing(_Producer):
    """Passes empty frames to the kernel to receive into. Call `reserve`, `write` and `submit`."""

    def __cinit__(self, size_t address, u64 umem_bytes, u64 frame_size):
        self._attach(address, umem_bytes, frame_size, 1)

    @property
    def is_untouched(self):
        """True until the first frame is submitted. Until then, the kernel drops all packets."""
        return self._open().producer[0] == 0

    def write(self, addresses not None):
        """Writes the next reserved entries.

        Args:
            addresses: byte offsets into the UMEM, as a list, a tuple or (n,) 64-bit words. The
                kernel rounds an address down to the start of its frame and uses the whole frame,
                so an address from the RX ring can be reused as it is. Do not pass an address twice.

        Raises:
            ValueError: too few entries are reserved, or an address is outside the UMEM. Nothing is
                written in either case.
        """
        cdef u32 count = self._load(addresses, 1), i
        for i in range(count):
            if self._words[i] >= self._umem_bytes:
                raise ValueError(f"address {self._words[i]} is outside the UMEM of "
                                 f"{self._umem_bytes} bytes")
        for i in range(count):
            fill_addr(self._open(), self._next + i)[0] = self._words[i]
        self._wrote(count)


cdef class TxRing(_Producer):
    """Passes frames to the kernel to send. Call `reserve`, `write` and `submit`."""

    def __cinit__(self, size_t address, u64 umem_bytes, u64 frame_size):
        self._attach(address, umem_bytes, frame_size, 2)

    cdef bint _lies_in_one_frame(self, u64 address, u64 length) noexcept:
        """Returns whether the kernel's xp_aligned_validate_desc() would accept the descriptor."""
        return (address < self._umem_bytes and 0 < length <= self._frame_size
                and address % self._frame_size + length <= self._frame_size)

    def write(self, descriptors not None):
        """Writes the next reserved entries.

        Args:
            descriptors: a list or tuple of (address, length), or (2 n,) 64-bit words. The address
                is the byte offset of the Ethernet header in the UMEM, and the length is the number
                of bytes to send. Each packet must lie within one frame of the UMEM.

        Raises:
            ValueError: too few entries are reserved, or a descriptor is invalid. Nothing is
                written in either case.
        """
        cdef u32 count = self._load(descriptors, 2), i
        cdef xdp_desc *descriptor
        for i in range(count):
            if not self._lies_in_one_frame(self._words[2 * i], self._words[2 * i + 1]):
                raise ValueError(f"descriptor {self._words[2 * i]}+{self._words[2 * i + 1]} does "
                                 f"not lie in one frame of {self._frame_size} bytes of the UMEM")
        for i in range(count):
            descriptor = tx_desc(self._open(), self._next + i)
            descriptor.addr = self._words[2 * i]
            descriptor.len = <u32>self._words[2 * i + 1]
            descriptor.options = 0
        self._wrote(count)


cdef class _Consumer(_Ring):
    """The base of the RX and completion rings. Entries are peeked and released in order."""

    cdef xsk_ring_cons *_ring
    cdef u32 _peeked  # The number of entries that are peeked but not yet released.

    cdef int _attach(self, size_t address, u32 words) except -1:
        self._ring = <xsk_ring_cons *>address
        if self._ring == NULL:
            self._raise_detached()
        return self._make_words(self._ring.size, words)

    cdef xsk_ring_cons *_open(self) except NULL:
        if self._ring == NULL:
            self._raise_detached()
        return self._ring

    def detach(self, bint forked=False):
        """Detaches this object from the ring, so that later calls raise an exception.

        Call this method before the ring is unmapped. In a forked child, call it with `forked=True`.
        """
        self._ring = NULL
        self._forked = forked

    @property
    def size(self):
        """The number of entries, a power of two."""
        return self._open().size

    @property
    def available(self):
        """The number of entries that can be peeked."""
        return xg_cons_fresh(self._open())

    def release(self, count):
        """Releases the first `count` peeked entries to the kernel.

        Raises:
            ValueError: fewer than `count` entries were peeked.
        """
        cdef u32 number = count_of(count, self._peeked, "entries peeked but not yet released")
        cdef xsk_ring_cons *ring = self._open()
        # Check again, because count_of() can run Python code that calls release().
        if number > self._peeked:
            raise ValueError(f"count is {number}, expected 0..{self._peeked}")
        self._peeked -= number
        xsk_ring_cons__release(ring, number)

    cdef u32 _copy(self, u32 index, u32 count) noexcept:
        """Copies ring entries to `_words`. Each subclass overrides this method."""
        return 0

    cdef u32 _peek(self, u32 count) except? 0xFFFFFFFF:
        cdef xsk_ring_cons *ring = self._open()
        cdef u32 index = 0
        xg_cons_fresh(ring)
        count = xsk_ring_cons__peek(ring, count, &index)
        self._copy(index, count)
        self._peeked += count
        return count

    cdef u32 _peek_into(self, u64[::1] words, u32 words_each) except? 0xFFFFFFFF:
        cdef u32 count = min(words.shape[0] // words_each, <Py_ssize_t>self._open().size)
        cdef u32 i
        count = self._peek(count)
        for i in range(count * words_each):
            words[i] = self._words[i]
        return count


cdef class RxRing(_Consumer):
    """Delivers the frames that the kernel received. Call `peek`, use the frames, then `release`."""

    def __cinit__(self, size_t address):
        self._attach(address, 2)

    cdef u32 _copy(self, u32 index, u32 count) noexcept:
        cdef u32 i
        for i in range(count):
            self._words[2 * i] = rx_desc(self._ring, index + i).addr
            self._words[2 * i + 1] = rx_desc(self._ring, index + i).len
        return count

    def peek(self, count):
        """Returns up to `count` frames, oldest first. Each frame is returned only once.

        Returns:
            A list of (address, length). The address is the byte offset of the Ethernet header in
            the UMEM, and the length is in bytes.

        Raises:
            ValueError: `count` exceeds the ring's size.
        """
        cdef u32 found = self._peek(count_of(count, self._open().size, "the ring's size")), i
        return [(self._words[2 * i], self._words[2 * i + 1]) for i in range(found)]

    def peek_into(self, words not None):
        """Works like `peek`, but fills a buffer instead of creating an object for each frame.

        Args:
            words: (2 n,) writable 64-bit words that receive each frame's address and length.

        Returns:
            The number of frames, at most n.
        """
        return self._peek_into(words, 2)


cdef class CompletionRing(_Consumer):
    """Delivers the frames that the kernel has finished sending. Call `peek`, then `release`."""

    def __cinit__(self, size_t address):
        self._attach(address, 1)

    cdef u32 _copy(self, u32 index, u32 count) noexcept:
        cdef u32 i
        for i in range(count):
            self._words[i] = comp_addr(self._ring, index + i)[0]
        return count

    def peek(self, count):
        """Returns the addresses of up to `count` sent frames.

        Each address is the one that was submitted to the TX ring, and is returned only once.
        """
        cdef u32 found = self._peek(count_of(count, self._open().size, "the ring's size")), i
        return [self._words[i] for i in range(found)]

    def peek_into(self, words not None):
        """Works like `peek`, but fills (n,) writable 64-bit words and returns the count."""
        return self._peek_into(words, 1)


include "places.pxi"
include "frame_pool.pxi"
include "packet_reader.pxi"
include "burst_loop.pxi"
include "socket_probes.pxi"
include "udp_queues.pxi"
include "udp_leases.pxi"
include "udp_port.pxi"
include "udp_endpoint.pxi"
