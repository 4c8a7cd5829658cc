# SPDX-License-Identifier: BSD-2-Clause
# Finds a client's sessions, in any thread of the table's writer. core.pyx includes this file.

cdef extern from "table/session_scan.h" nogil:
    long long xg_session_table_client_keys(const xg_session_table *table, const void *address,
                                           u64 *keys, u64 room) noexcept

cdef enum:
    # The first search has room for this many keys. A client with more sessions takes a second one.
    CLIENT_KEYS_FIRST = 4096
    # A search is repeated if its thread was descheduled while very many entries moved.
    CLIENT_SEARCHES_MAX = 100


def client_keys(SessionTable table not None, bytes address not None):
    """Returns the keys that have a client's address. It reads the whole table, without the GIL.

    The result has every entry that exists throughout the call. Pass it to `find_entries`, because
    it may also have repeated keys, and those of invalid entries.

    Raises:
        ValueError: the address does not have the 4 or 16 bytes of the table's family.
        TimeoutError: the writer has outrun every search.
    """
    cdef const xg_session_table *searched
    cdef const char *wanted = address
    cdef long long count, room = CLIENT_KEYS_FIRST
    cdef u64 *out
    need("address", len(address), 4 if table._family == 4 else 16)
    for _ in range(CLIENT_SEARCHES_MAX):
        keys = PyBytes_FromStringAndSize(NULL, room * table._key_len)
        searched, out = table._table, <u64 *>PyBytes_AsString(keys)
        with nogil:
            count = xg_session_table_client_keys(searched, wanted, out, room)
        table._check_open()
        if count > room:
            room = 2 * count
        elif count >= 0 and searched == table._table:  # A growth empties the earlier memory.
            return keys[:count * table._key_len]
    raise TimeoutError("the session table changes too fast to be searched; try again")


def find_entries(SessionTable table not None, bytes keys not None):
    """Returns (service's slot, client's port, owner, flags) for each key that has a valid entry.

    Unlike `SessionTable.get`, it may run while the writer moves entries.
    """
    cdef u64 words[XG_KEY_WORDS_MAX]
    cdef u64 meta
    found = []
    for at in range(0, len(keys), table._key_len):
        table._load_key(keys[at:at + table._key_len], words)
        xg_session_table_find_burst(table._table, <const u8 *>words, 1, &meta)
        if meta:
            _, port, slot = client_of(words, table._family)
            found.append((slot, port, xg_meta_owner(meta), xg_meta_flags(meta) & XG_META_LINGER))
    return found
