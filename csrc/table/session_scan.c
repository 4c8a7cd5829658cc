/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Finds the entries of certain owners or of one client in a session table, by index or by a scan.
 */
#include "table/session_scan.h"
#include "table/session_slots.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

/* ---- One owner ---- */

int xg_session_table_index(struct xg_session_table *t, __u16 owner)
{
	struct xg_owner_index *index;

	if (t->successor && xg_session_table_index(t->successor, owner) < 0)
		return -ENOMEM;
	index = calloc(1, sizeof(*index) + (slots_of(t) / 64 + 1) * sizeof(index->bits[0]));
	if (!index)
		return -ENOMEM;
	free(t->index);
	t->index = index;
	t->indexed_owner = owner;
	for (__u32 slot = 0; t->used && slot < slots_of(t); slot++)
		if (is_indexed(t, meta_at(t, slot)))
			set_index_bit(t, slot, true);
	return 0;
}

/* Returns the first slot from `slot` on that may hold an entry of `owner`, or else `end`. */
static __u64 next_candidate(const struct xg_session_table *t, __u16 owner, __u64 slot, __u64 end)
{
	if (owner != t->indexed_owner)
		return slot;
	for (; slot < end; slot = (slot | 63) + 1) {
		const __u64 bits = t->index->bits[slot / 64] >> slot % 64;

		if (bits) {
			slot += (__u64)__builtin_ctzll(bits);
			break;
		}
	}
	return slot < end ? slot : end;
}

static void copy_key(const struct xg_session_table *t, __u32 slot, __u64 *key)
{
	for (__u32 i = 0; i < t->key_words; i++)
		key[i] = XG_LOAD64(entry_at(t, slot) + i);
}

int xg_session_table_next_of_owner(const struct xg_session_table *t, __u64 *cursor,
				   __u64 slots, __u16 owner, __u64 *key, __u64 *meta,
				   struct xg_session_cold *cold)
{
	const __u64 left = *cursor < slots_of(t) ? slots_of(t) - *cursor : 0;
	const __u64 end = slots < left ? *cursor + slots : slots_of(t);

	for (__u64 i = *cursor; (i = next_candidate(t, owner, i, end)) < end; i++) {
		*meta = meta_at(t, (__u32)i) & ~PLACEMENT_BITS;
		if ((owner != XG_OWNER_ANY && xg_meta_owner(*meta) != owner) || !is_valid(t, *meta))
			continue;
		copy_key(t, (__u32)i, key);
		if (cold)
			*cold = t->cold[i];
		*cursor = i + 1;
		return 1;
	}
	*cursor = end < slots_of(t) ? end : XG_SLOT_END;
	return 0;
}

/* The cursor of xg_session_table_walk(). */
union walk {
	struct {
		__u32 slot;	/* The next slot to read. */
		__u16 moves;	/* The index's count of moves, as far as the walk has seen them. */
		__u16 growths;	/* Identifies the table to which the other fields refer. */
	};
	__u64 cursor;
};

/* Finds the next entry that has moved to a slot that the walk has already passed. */
static bool next_moved(const struct xg_session_table *t, union walk *walk, __u16 owner, __u64 *key,
		       __u64 *meta)
{
	const struct xg_owner_index *index = t->index;

	if (!walk->slot)
		walk->moves = index->moves;
	else if ((__u16)(index->moves - walk->moves) > XG_MOVES_KEPT)
		walk->moves = (__u16)(index->moves - XG_MOVES_KEPT);
	while (walk->moves != index->moves) {
		__u64 slot = index->moved_to[walk->moves++ % XG_MOVES_KEPT];

		if (slot < walk->slot &&
		    xg_session_table_next_of_owner(t, &slot, 1, owner, key, meta, NULL))
			return true;
	}
	return false;
}

int xg_session_table_walk(const struct xg_session_table *t, __u64 *cursor, __u16 owner, __u64 *key,
			  __u64 *meta)
{
	union walk walk = { .cursor = *cursor };

	if (*cursor == XG_SLOT_END)
		return 0;
	if (walk.growths != t->growths)	/* A larger table has its entries in another order. */
		walk = (union walk){ .growths = t->growths };
	if (!t->index || !next_moved(t, &walk, owner, key, meta)) {
		*cursor = walk.slot;
		if (!xg_session_table_next_of_owner(t, cursor, UINT64_MAX, owner, key, meta, NULL))
			return 0;
		walk.slot = (__u32)*cursor;
	}
	*cursor = walk.cursor;
	return 1;
}

/* ---- Many owners ---- */

__u32 xg_session_table_scan(const struct xg_session_table *t, struct xg_scan *scan, __u64 *key,
			    __u64 *meta)
{
	const __u64 end = scan->end < slots_of(t) ? scan->end : slots_of(t);

	for (__u64 i = scan->cursor; i < end; i++) {
		const __u64 found = meta_at(t, (__u32)i);

		if (!scan->is_wanted[xg_meta_owner(found)] || !is_used(found) ||
		    (xg_meta_flags(found) & XG_META_LINGER))
			continue;
		copy_key(t, (__u32)i, key);
		*meta = found & ~PLACEMENT_BITS;
		scan->cursor = i + 1;
		return (__u32)i;
	}
	scan->cursor = end < slots_of(t) ? end : XG_SLOT_END;
	return XG_NO_SLOT;
}

static bool has_tag(const __u8 *tags, __u64 meta)
{
	const __u32 tag = (__u32)(meta >> XG_META_CHECK_SHIFT) >> (32 - XG_SCAN_TAG_BITS);

	return tags[tag >> 3] >> (tag & 7) & 1;
}

__u64 xg_session_table_scan_keys(const struct xg_session_table *t, struct xg_scan *scan,
				 bool lost_only, const __u8 *tags, __u64 *keys)
{
	__u64 found = 0, meta;

	while (xg_session_table_scan(t, scan, keys + found * t->key_words, &meta) != XG_NO_SLOT)
		found += (!lost_only || is_lost(t, meta)) && (!tags || has_tag(tags, meta));
	return found;
}

/* ---- One client ---- */

/* The number of slots that a search reads before it follows the moves, in some microseconds. */
#define SEARCH_STEP_SLOTS 4096

struct client_search {
	__u64 address[2];	/* The first words of the client's keys, under `mask`. */
	__u64 mask[2];
	__u64 *keys;
	__u64 room;
	__u64 count;
	__u64 moves;		/* The move counter, as far as the search has followed it. */
};

static inline void search_slot(const struct xg_session_table *t, struct client_search *search,
			       __u32 slot)
{
	const __u64 *entry = entry_at(t, slot);

	if ((XG_LOAD64(entry) & search->mask[0]) != search->address[0] ||
	    (XG_LOAD64(entry + 1) & search->mask[1]) != search->address[1] ||
	    !is_used(meta_at(t, slot)))
		return;
	if (search->count < search->room)
		copy_key(t, slot, search->keys + search->count * t->key_words);
	search->count++;
}

/* Searches the slots to which entries have moved. Returns false if the log has wrapped. */
static bool follow_moves(const struct xg_session_table *t, struct client_search *search)
{
	for (;; search->moves++) {
		const __u32 *item = &t->move_log[search->moves % XG_MOVES_LOGGED];
		__u32 slot;

		/* A search that has read a vacated slot must see that move in the counter. This is
		 * step 4 in packet/session_lookup.h, and the acquire load is step 2. */
		__atomic_thread_fence(__ATOMIC_ACQUIRE);
		if (__atomic_load_n(&t->header->moves, __ATOMIC_ACQUIRE) == search->moves)
			return true;
		/* The acquire load keeps the counter below from being older than the item. */
		slot = __atomic_load_n(item, __ATOMIC_ACQUIRE);
		if (xg_session_table_moves(t) - search->moves >= XG_MOVES_LOGGED)
			return false;
		search_slot(t, search, slot);
	}
}

__s64 xg_session_table_client_keys(const struct xg_session_table *t, const void *address,
				   __u64 *keys, __u64 room)
{
	const size_t address_len = t->key_words == 1 ? 4 : 16;
	struct client_search search = { .keys = keys, .room = room };

	memcpy(search.address, address, address_len);
	memset(search.mask, 0xff, address_len);
	/* With the acquire load, the search sees the result of all earlier moves. */
	search.moves = __atomic_load_n(&t->header->moves, __ATOMIC_ACQUIRE);
	for (__u32 slot = 0; slot < slots_of(t);) {
		const __u32 left = slots_of(t) - slot;
		const __u32 end = slot + (left < SEARCH_STEP_SLOTS ? left : SEARCH_STEP_SLOTS);

		while (slot < end)
			search_slot(t, &search, slot++);
		if (!follow_moves(t, &search))
			return -EAGAIN;
	}
	return (__s64)search.count;
}
