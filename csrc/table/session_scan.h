/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Finds the entries of certain owners, or of one client, in a session table.
 *
 * The table of a large POP takes a tenth of a second or more to read, and only one entry in several
 * hundred is this host's own. So the writer keeps an index of one owner's entries, with a bit for
 * each slot. The entries of other owners are found by a scan, which serves many owners at once.
 *
 * A cursor is 0 at first, and XG_SLOT_END after the last slot. Only functions marked "(reader)" may
 * run outside the writer's thread.
 */
#ifndef XG_SESSION_SCAN_H
#define XG_SESSION_SCAN_H

#include "table/session_table.h"

/* The number of slots that one step of a scan reads, which takes about a millisecond. */
#define XG_SCAN_SLOTS (1u << 18)
#define XG_SCAN_TAG_BITS 24

/* Indexes the entries of `owner` from now on, instead of any other's. Returns 0 or -ENOMEM. */
int xg_session_table_index(struct xg_session_table *table, __u16 owner);

/*
 * Finds the next valid entry of `owner`, or of any owner with XG_OWNER_ANY.
 *
 * The search starts at slot *cursor, and covers at most `slots` slots. If an entry is found, the
 * function copies it, advances *cursor past it, and returns 1. Otherwise it advances *cursor past
 * the covered slots and returns 0. If a put moves an entry between two calls, that entry may be
 * returned twice or not at all. `cold` may be NULL.
 */
int xg_session_table_next_of_owner(const struct xg_session_table *table, __u64 *cursor,
				   __u64 slots, __u16 owner, __u64 *key, __u64 *meta,
				   struct xg_session_cold *cold);

/* Works like xg_session_table_next_of_owner(), but *cursor is opaque. It misses no entry of the
 * indexed owner if entries move or the table grows between two calls, although it may repeat some.
 * That holds for up to XG_MOVES_KEPT moves of this owner's entries between two calls. */
int xg_session_table_walk(const struct xg_session_table *table, __u64 *cursor, __u16 owner,
			  __u64 *key, __u64 *meta);

/* One step of a scan. It ends before slot `end`. */
struct xg_scan {
	__u64 cursor;
	__u64 end;
	const __u8 *is_wanted;	/* XG_OWNERS flags, which select the owners. */
};

/* (reader) Copies the next entry of a wanted owner that is not lingering, whether it is valid or
 * not. Returns its slot, or XG_NO_SLOT at the end of the step. */
__u32 xg_session_table_scan(const struct xg_session_table *table, struct xg_scan *scan, __u64 *key,
			    __u64 *meta);

/* (reader) Packs the keys of one step's entries into `keys`, which has room for a key from each
 * slot, and returns their number. With `lost_only`, it copies only lost sessions. `tags` is NULL,
 * or a bitmap that selects keys by the top XG_SCAN_TAG_BITS of their hash. */
__u64 xg_session_table_scan_keys(const struct xg_session_table *table, struct xg_scan *scan,
				 bool lost_only, const __u8 *tags, __u64 *keys);

/*
 * (reader, in the writer's process) Packs the first `room` keys that have a client's `address` into
 * `keys`. The address has 4 or 16 bytes.
 *
 * The search reads the whole table once, and also each slot to which an entry moves meanwhile. So
 * it misses no entry that exists throughout the call. It may repeat keys, and return those of
 * invalid or removed entries.
 *
 * Returns the number of keys, which may exceed `room`, or -EAGAIN if the move log has wrapped.
 */
__s64 xg_session_table_client_keys(const struct xg_session_table *table, const void *address,
				   __u64 *keys, __u64 room);

#endif
