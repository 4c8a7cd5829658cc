// SPDX-License-Identifier: BSD-2-Clause
/*
 * Sets and clears the IDLE bit of entries. session_idle.h explains the protocol.
 */
#include "table/session_idle.h"

#include "table/session_slots.h"

void xg_session_table_remove_idle(struct xg_session_table *t, __u32 slots)
{
	__u32 slot = t->hand;

	for (__u32 left = slots < slots_of(t) ? slots : slots_of(t); left; left--) {
		const __u64 meta = meta_at(t, slot);

		if (meta & IDLE)
			clear_slot(t, slot);
		else if (is_used(meta))
			store_meta(t, slot, meta | IDLE);
		slot = slot + 1 < slots_of(t) ? slot + 1 : 0;
	}
	t->hand = slot;
}

/* Clears the bit of the entries with this hash check, and returns whether there was one. The key is
 * not compared, because another session of the bucket has that check with probability 2^-32. */
static bool mark_in(const struct xg_session_table *t, __u32 bucket, __u32 check)
{
	bool is_found = false;

	for (__u32 i = 0; i < XG_BUCKET_ENTRIES; i++) {
		__u64 *word = entry_at(t, bucket * XG_BUCKET_ENTRIES + i) + t->key_words;
		__u64 meta = XG_LOAD64(word);

		/* A failed exchange reloads `meta`, whose overflow count may have changed. */
		while (xg_meta_matches(meta, check) && (meta & IDLE) &&
		       !__atomic_compare_exchange_n(word, &meta, meta & ~IDLE, false,
						    __ATOMIC_RELAXED, __ATOMIC_RELAXED))
			;
		is_found |= xg_meta_matches(meta, check);
	}
	return is_found;
}

void xg_session_mark_used(const struct xg_session_table *t, __u64 hash)
{
	if (!mark_in(t, xg_hash_bucket1(hash, t->buckets), xg_hash_check(hash)))
		mark_in(t, xg_hash_bucket2(hash, t->buckets), xg_hash_check(hash));
}
