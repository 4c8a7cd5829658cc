# SPDX-License-Identifier: BSD-2-Clause
# Moves sessions to new BPF maps, or to a new file. core.pyx includes this file.


def map_over(u8[::1] pages not None, int fd, *, bint is_writable=False):
    """Replaces the pages of a memory mapping, and keeps its address.

    Args:
        pages: a whole `mmap.mmap`.
        fd: the file to map, shared and writable; or -1 for pages that read as zeros. All pages of
            a file are mapped at once, so that no forwarder waits for page faults.
        is_writable: whether those zeros may be overwritten.

    Raises:
        OSError: the kernel refused the mapping.
    """
    cdef int protection = PROT_READ | (PROT_WRITE if fd >= 0 or is_writable else 0)
    cdef int flags = MAP_FIXED | (MAP_SHARED | MAP_POPULATE if fd >= 0 else
                                  MAP_PRIVATE | MAP_ANONYMOUS)
    cdef void *address = &pages[0]
    cdef int rc
    with nogil:
        rc = -errno if mmap(address, pages.shape[0], protection, flags, fd, 0) == MAP_FAILED else 0
    check(rc)


def copy_table(int family, OwnerStates owners not None, u8[::1] source not None, u32 buckets,
               u8[::1] target not None, u32 target_buckets):
    """Copies the table in the memory `source` into the zeros of `target`, without the GIL.

    Raises:
        OSError: ENOSPC if the entries do not fit, or an error of `SessionTable`.
    """
    cdef xg_session_table *table = NULL
    cdef void *memory = &target[0]
    cdef int rc
    check(xg_session_table_attach(&table, family, buckets, &source[0], source.shape[0],
                                  owners._states))
    with nogil:
        rc = xg_session_table_copy(table, target_buckets, memory, target.shape[0])
        xg_session_table_destroy(table)
    check(rc)


def copy_sessions(SessionTable source not None, SessionTable target not None, u64 most):
    """Copies the open sessions whose owners are active in both tables, with clock and position 0.

    The copying ends when `target` has `most` entries, or refuses one.

    Raises:
        ValueError: the tables have different address families.
    """
    cdef u64 words[XG_KEY_WORDS_MAX]
    cdef u64 meta, cursor = 0
    cdef xg_session_cold cold
    cdef xg_session_claim claim
    need("key", source._key_len, target._key_len)
    source._check_writable()
    target._check_writable()
    memset(&claim, 0, sizeof(claim))
    while xg_session_table_used(target._table) < most and xg_session_table_next_of_owner(
            source._table, &cursor, XG_SLOT_END, XG_OWNER_ANY, words, &meta, &cold):
        claim.owner = xg_meta_owner(meta)
        if claim.owner > XG_HOST_MAX or xg_meta_flags(meta) & XG_META_LINGER:
            continue
        if not xg_owner_load(&target._owners._states[claim.owner]).flags & XG_OWNER_ACTIVE:
            continue
        if xg_session_table_put(target._table, words, &claim) < 0:
            break
