# SPDX-License-Identifier: BSD-2-Clause
# Checks the argument `places`, which lists a burst's frames. core.pyx and rings.pyx include this.

from cpython.buffer cimport PyBUF_FORMAT, PyBUF_ND, PyBuffer_Release, PyObject_GetBuffer
from libc.string cimport strlen


cdef extern from * nogil:
    """
    #define xg_load(word) __atomic_load_n(word, __ATOMIC_ACQUIRE)
    #define xg_store(word, value) __atomic_store_n(word, value, __ATOMIC_RELEASE)
    """
    u32 xg_load(const u32 *word) noexcept
    void xg_store(u32 *word, u32 value) noexcept

cdef enum:
    HANDLED_MAX = 256  # The most frames for one call of a `burst_handler`.

ctypedef void (*frame_sink)(void *context, const u8 *data, u32 length) noexcept nogil


# Through this struct, the loop in `rings` calls a forwarder in `core`. `call` moves the places of
# the frames to send to the front of `words`, and returns their number. If such a place has a length
# of 0, `split` receives its index, and passes the frames that replace it to `sink`.
cdef struct burst_handler:
    size_t (*call)(void *context, u8 *memory, size_t size, u64 *words, size_t count) noexcept nogil
    void (*split)(void *context, size_t index, frame_sink sink, void *sink_context) noexcept nogil
    void *context
    const u32 *is_interrupted  # Another thread sets it to end the loop.


cdef u64 *words_of(object places, Py_buffer *view, int flags) except NULL:
    """Returns a pointer to a buffer of (n, 2) 64-bit integers. The caller must release `view`."""
    PyObject_GetBuffer(places, view, PyBUF_ND | PyBUF_FORMAT | flags)
    cdef bint is_pairs = view.len % 16 == 0 and (view.ndim < 2 or view.shape[view.ndim - 1] == 2)
    if view.itemsize == 8 and is_pairs and view.format[strlen(view.format) - 1] in b"qQlL":
        return <u64 *>view.buf
    kind = (<bytes>view.format).decode() if view.format != NULL else "B"
    size = " x ".join([str(view.shape[axis]) for axis in range(view.ndim)])
    PyBuffer_Release(view)
    raise ValueError(f"places has {size} items of format {kind!r}, expected pairs of 64-bit "
                     "integers: array('Q', bytes(16 * n)), or numpy.empty((n, 2), numpy.int64)")
