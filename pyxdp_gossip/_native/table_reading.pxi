# SPDX-License-Identifier: BSD-2-Clause
# Defines a table's entries, and the iterator over its keys. core.pyx includes this file.

cdef extern from "Python.h":
    # Cython's own declaration passes a PyObject *, which GCC 14 rejects.
    object PyType_GenericAlloc(PyTypeObject *kind, Py_ssize_t items)


cdef enum:
    KEYS_PER_STEP = 64  # An iterator copies this many keys at once, which takes a microsecond.


@dataclass(frozen=True, slots=True)
class Entry:
    """The table's entry for one session."""

    # __init__.pyi documents the fields.

    owner: int
    flags: int
    epoch: int
    opened_at: int
    position: int
    changed_at_ms: int


cdef object new_entry(u64 meta, const xg_session_cold *cold):
    """Creates an Entry without its `__init__`, which takes ten times as long as the lookup."""
    entry = PyType_GenericAlloc(<PyTypeObject *>Entry, 0)
    PyObject_GenericSetAttr(entry, "owner", xg_meta_owner(meta))
    PyObject_GenericSetAttr(entry, "flags", xg_meta_flags(meta) & XG_META_LINGER)
    PyObject_GenericSetAttr(entry, "epoch", xg_meta_epoch(meta))
    PyObject_GenericSetAttr(entry, "opened_at", cold.opened_at)
    PyObject_GenericSetAttr(entry, "position", cold.position)
    PyObject_GenericSetAttr(entry, "changed_at_ms", cold.changed_at_ms)
    return entry


@cython.final
@cython.auto_pickle(False)
cdef class _KeyIterator:
    """Yields the keys that were valid at its creation, as a copy-on-write snapshot.

    It reads the table in steps for as long as nothing changes. Each change of a table or of its
    owner states begins with `_check_writable`, which first makes the iterator copy its remaining
    keys. Shared memory may change without that call, so its keys are copied at once.
    """

    cdef SessionTable _table  # It is None once all keys are copied.
    cdef u64 _cursor
    cdef bytearray _keys
    cdef Py_ssize_t _key_len
    cdef Py_ssize_t _at  # The offset of the next key in `_keys`.
    cdef object __weakref__

    def __cinit__(self, SessionTable table not None):
        cdef set iterators = table._owners._iterators
        table._check_open()
        self._table, self._keys, self._key_len = table, bytearray(), table._key_len
        if table._is_shared or table._owners._is_shared:
            self.copy_rest()
        else:
            iterators.add(weakref.ref(self, iterators.discard))

    cdef int _copy_step(self) except -1:
        cdef u64 words[KEYS_PER_STEP * XG_KEY_WORDS_MAX]
        cdef u64 meta, cursor = self._cursor
        cdef Py_ssize_t length = 0
        while length < KEYS_PER_STEP * self._key_len and xg_session_table_next_of_owner(
                self._table._table, &cursor, XG_SLOT_END, XG_OWNER_ANY,
                &words[length // sizeof(u64)], &meta, NULL):
            length += self._key_len
        self._keys += copy_out(words, length)
        self._cursor = cursor
        if cursor == XG_SLOT_END:
            self._table = None
        return 0

    cdef int copy_rest(self) except -1:
        while self._table is not None:
            self._copy_step()
        return 0

    def __iter__(self):
        return self

    def __next__(self):
        if self._at == len(self._keys):
            del self._keys[:]
            self._at = 0
            if self._table is not None:
                self._copy_step()
            if not self._keys:
                raise StopIteration
        key = copy_out(<const char *>self._keys + self._at, self._key_len)
        self._at += self._key_len
        return key
