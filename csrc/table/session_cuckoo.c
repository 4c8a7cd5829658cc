/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Frees a slot in the session table by cuckoo displacement along the shortest path.
 *
 * A lingering entry counts as a free slot. It only saves a flood, so it must not make the search
 * for an open session longer.
 */
#include "table/session_slots.h"

/* The maximum number of buckets that one search visits, which bounds the time of a put. The search
 * is breadth-first, so few entries move: typically two or three at 80 % load. */
#define XG_SEARCH_NODES 256
/* The limit in a table whose open sessions fill more than 15 slots in 16. Most searches fail in
 * such a table, and a failed search costs its full length. */
#define XG_SEARCH_NODES_OVERLOADED 10
#define XG_SEARCH_END XG_SEARCH_NODES	/* The parent index of a root node. */

struct search_node {
	__u32 bucket;
	__u16 parent;	/* The node whose entry would move to this bucket, or XG_SEARCH_END. */
	__u8 index;		/* The index of that entry in the parent's bucket. */
};

struct search {
	struct search_node nodes[XG_SEARCH_NODES];
	unsigned int count;
	unsigned int limit;
};

static __u32 other_bucket(const struct xg_session_table *t, __u32 slot)
{
	__u64 hash = hash_of(t, entry_at(t, slot));
	__u32 first = xg_hash_bucket1(hash, t->buckets);

	if (first != slot / XG_BUCKET_ENTRIES)
		return first;
	return xg_hash_bucket2(hash, t->buckets);
}

static void move_entry(struct xg_session_table *t, __u32 from, __u32 to)
{
	__u64 moves = t->header->moves, meta = meta_at(t, from);

	clear_slot(t, to);
	if (!is_displaced(meta))
		increment_overflow(t, from / XG_BUCKET_ENTRIES);
	set_key(t, to, entry_at(t, from));
	t->cold[to] = t->cold[from];
	set_meta(t, to, meta ^ (__u64)XG_META_DISPLACED << XG_META_FLAGS_SHIFT);
	/* With the release store, a search that reads an overwritten item also sees the counter
	 * that reveals it. */
	__atomic_store_n(&t->move_log[moves % XG_MOVES_LOGGED], to, __ATOMIC_RELEASE);
	/* The release store makes the copy visible before the move counter changes. */
	__atomic_store_n(&t->header->moves, moves + 1, __ATOMIC_RELEASE);
	/* set_meta() is also a release, so the counter changes before the old slot is cleared. */
	set_meta(t, from, 0);
	if (is_displaced(meta))
		decrement_overflow(t, to / XG_BUCKET_ENTRIES);
	if (is_indexed(t, meta))
		t->index->moved_to[t->index->moves++ % XG_MOVES_KEPT] = to;
	mirror_slot(t, to);	/* The entry may have moved behind the cursor of a growth. */
}

/* Moves each entry on the path from the root to `node` one step towards the free slot `gap`, which
 * is in that node's bucket. Returns the slot that becomes free in the root's bucket. */
static __u32 shift_path(struct xg_session_table *t, const struct search *search,
			   unsigned int node, __u32 gap)
{
	while (search->nodes[node].parent != XG_SEARCH_END) {
		const struct search_node *step = &search->nodes[node];
		__u32 from = search->nodes[step->parent].bucket * XG_BUCKET_ENTRIES + step->index;

		move_entry(t, from, gap);
		gap = from;
		node = step->parent;
	}
	return gap;
}

/* Evicts the oldest lingering or unowned entry of a bucket. Returns its slot, or XG_NO_SLOT. */
static __u32 evict_from(struct xg_session_table *t, __u32 bucket)
{
	__u32 slot = bucket * XG_BUCKET_ENTRIES, oldest = XG_NO_SLOT;

	for (int i = 0; i < XG_BUCKET_ENTRIES; i++, slot++)
		if (is_evictable(meta_at(t, slot)) &&
		    (oldest == XG_NO_SLOT ||
		     (__s32)(t->cold[slot].changed_at_ms - t->cold[oldest].changed_at_ms) < 0))
			oldest = slot;
	if (oldest != XG_NO_SLOT) {
		t->evicted++;
		clear_slot(t, oldest);
	}
	return oldest;
}

/* Adds a bucket to the search. Returns a slot of it that is now free, or XG_NO_SLOT. */
static __u32 visit(struct xg_session_table *t, struct search *search, struct search_node node)
{
	__u32 gap = free_slot_in(t, node.bucket);

	search->nodes[search->count++] = node;
	return gap != XG_NO_SLOT ? gap : evict_from(t, node.bucket);
}

/* Visits the alternate bucket of each entry in a node's bucket, until one has a free slot. Returns
 * that slot, or XG_NO_SLOT. */
static __u32 expand_node(struct xg_session_table *t, struct search *search, __u16 node)
{
	const __u32 first = search->nodes[node].bucket * XG_BUCKET_ENTRIES;
	__u32 gap = XG_NO_SLOT;

	for (__u8 i = 0; i < XG_BUCKET_ENTRIES && search->count < search->limit; i++) {
		gap = visit(t, search, (struct search_node){ other_bucket(t, first + i), node, i });
		if (gap != XG_NO_SLOT)
			break;
	}
	return gap;
}

static bool is_overloaded(const struct xg_session_table *t)
{
	return (t->used - t->evictable) * 16 > (__u64)slots_of(t) * 15;
}

/* Finds the nearest free slot and shifts entries towards it. The breadth-first search finds the
 * shortest path, so no bucket occurs on the path twice. */
__u32 xg_session_displace(struct xg_session_table *t, __u64 hash)
{
	const __u32 roots[] = { xg_hash_bucket1(hash, t->buckets),
				xg_hash_bucket2(hash, t->buckets) };
	struct search search;
	__u32 gap = XG_NO_SLOT;

	search.count = 0;
	search.limit = is_overloaded(t) ? XG_SEARCH_NODES_OVERLOADED : XG_SEARCH_NODES;
	for (int i = 0; i < 2 && gap == XG_NO_SLOT; i++)
		gap = visit(t, &search, (struct search_node){ roots[i], XG_SEARCH_END, 0 });
	for (__u16 node = 0; gap == XG_NO_SLOT && search.count < search.limit; node++)
		gap = expand_node(t, &search, node);
	return gap == XG_NO_SLOT ? gap : shift_path(t, &search, search.count - 1, gap);
}
