# SPDX-License-Identifier: BSD-2-Clause
# Allocates a buffer of exactly one frame's size, so that a sanitizer detects a one-byte overrun.
# core.pyx includes this file.


@cython.final
@cython.freelist(64)
cdef class _ExactBuffer:
    """One allocation with zeroed headroom followed by a copy of some content, and no tailroom."""

    cdef u8 *start
    cdef u8 *content
    # The length of `content` in bytes. `len()` of the caller's buffer can differ, because it counts
    # items.
    cdef u32 length

    def __dealloc__(self):
        free(self.start)

    cdef void describe(self, xg_frame *frame) noexcept:
        """Points a frame at the content and its headroom."""
        frame.data, frame.len = self.content, self.length
        frame.headroom, frame.beyond = self.content - self.start, 0


cdef _ExactBuffer exact_copy(object data, size_t headroom):
    """Copies any contiguous buffer."""
    cdef bytes given = content(data)
    cdef _ExactBuffer made = _ExactBuffer.__new__(_ExactBuffer)
    made.start = <u8 *>malloc(headroom + len(given))
    if made.start == NULL:
        raise MemoryError
    made.content, made.length = made.start + headroom, len(given)
    memset(made.start, 0, headroom)
    memcpy(made.content, <const char *>given, len(given))
    return made
