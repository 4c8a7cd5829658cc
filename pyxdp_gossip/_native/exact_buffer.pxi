# SPDX-License-Identifier: BSD-2-Clause
# Allocates a buffer of exactly one frame's size, so that a sanitizer detects a one-byte overrun.
# core.pyx includes this file.


cdef class _ExactBuffer:
    """One allocation with zeroed headroom followed by a copy of `content`, and no tailroom."""

    cdef u8 *start
    cdef u8 *content
    # The length of `content` in bytes. `len()` of the caller's buffer can differ, because it counts
    # items.
    cdef u32 length

    def __cinit__(self, size_t headroom, const u8[::1] content):
        self.start = <u8 *>malloc(headroom + content.shape[0])
        if self.start == NULL:
            raise MemoryError
        memset(self.start, 0, headroom)
        self.content = self.start + headroom
        self.length = content.shape[0]
        if content.shape[0]:
            memcpy(self.content, &content[0], content.shape[0])

    def __dealloc__(self):
        free(self.start)

    cdef void describe(self, xg_frame *frame) noexcept:
        """Points a frame at the content and its headroom."""
        frame.data, frame.len = self.content, self.length
        frame.headroom, frame.beyond = self.content - self.start, 0
