// SPDX-License-Identifier: BSD-2-Clause
/*
 * Implements the writer's fast path, specialised for each key length.
 *
 * The four entries of a bucket are compared without branches, because the CPU cannot predict which
 * slot holds a session or which slots are free.
 */
#include "table/session_write_fast.h"

#include "table/session_slots.h"

/* The result of scanning a bucket for a key. The two bitmaps have one bit per slot. */
struct slot_bits {
	__u32 with_key;	/* At most one bit is set. */
	__u32 unused;
	bool overflow;	/* Entries of this bucket may be displaced to their second bucket. */
};

XG_INLINE const __u64 *entries_of(const struct xg_session_table *t, __u32 bucket,
				  const int key_words)
{
	return t->memory + ((size_t)bucket + 1) * XG_BUCKET_ENTRIES * (key_words + 1);
}

XG_INLINE struct slot_bits scan_bucket(const struct xg_session_table *t, __u32 bucket,
				       const __u64 *key, __u64 hash, const int key_words)
{
	const __u64 used = USED | (__u64)xg_hash_check(hash) << XG_META_CHECK_SHIFT;
	const __u64 *entry = entries_of(t, bucket, key_words);
	struct slot_bits found = { .overflow = xg_meta_overflows(entry[key_words]) };

	UNROLLED
	for (int i = 0; i < XG_BUCKET_ENTRIES; i++, entry += key_words + 1) {
		const __u64 meta = entry[key_words];
		__u64 differs = (meta & USED_AND_CHECK) ^ used;

		for (int word = 0; word < key_words; word++)
			differs |= entry[word] ^ key[word];
		found.with_key |= (__u32)!differs << i;
		found.unused |= (__u32)!(meta & USED) << i;
	}
	return found;
}

XG_INLINE __u32 slot_at(__u32 bucket, __u32 slot_bits)
{
	return bucket * XG_BUCKET_ENTRIES + (__u32)__builtin_ctz(slot_bits);
}

XG_INLINE bool open_new(struct xg_session_table *t, const __u64 *key, __u64 hash,
			const struct xg_session_claim *claim, const int key_words)
{
	const __u32 first = xg_hash_bucket1(hash, t->buckets);
	const struct slot_bits in_first = scan_bucket(t, first, key, hash, key_words);
	__u8 flags = claim->flags;
	__u32 slot = 0;

	if (in_first.with_key)
		return false;
	if (in_first.unused)
		slot = slot_at(first, in_first.unused);
	if (!in_first.unused || in_first.overflow) {
		const __u32 second = xg_hash_bucket2(hash, t->buckets);
		const struct slot_bits in_second = scan_bucket(t, second, key, hash, key_words);

		if (in_second.with_key || !(in_first.unused | in_second.unused))
			return false;
		if (!in_first.unused) {
			slot = slot_at(second, in_second.unused);
			flags |= XG_META_DISPLACED;
			increment_overflow(t, first);
		}
	}
	set_key(t, slot, key);
	t->cold[slot] = (struct xg_session_cold){
		.opened_at = claim->opened_at,
		.position = claim->position,
	};
	set_meta(t, slot, xg_meta_make(xg_hash_check(hash), claim->owner,
				       xg_owner_load(&t->owners[claim->owner]).epoch, flags));
	t->used++;
	return true;
}

/* Returns the slot of a key, or XG_NO_SLOT if the key is absent or is in both of its buckets. Only
 * a writer that was killed during a move leaves such a duplicate. */
XG_INLINE __u32 only_slot(const struct xg_session_table *t, const __u64 *key, __u64 hash,
			  const int key_words)
{
	const __u32 first = xg_hash_bucket1(hash, t->buckets);
	const struct slot_bits in_first = scan_bucket(t, first, key, hash, key_words);

	if (in_first.overflow) {
		const __u32 second = xg_hash_bucket2(hash, t->buckets);
		const struct slot_bits in_second = scan_bucket(t, second, key, hash, key_words);

		if (in_second.with_key)
			return in_first.with_key ? XG_NO_SLOT : slot_at(second, in_second.with_key);
	}
	return in_first.with_key ? slot_at(first, in_first.with_key) : XG_NO_SLOT;
}

XG_INLINE bool end_open(struct xg_session_table *t, const __u64 *key, __u64 hash,
			const struct xg_session_claim *claim, const int key_words)
{
	const struct xg_owner_state state = xg_owner_load(&t->owners[claim->owner]);
	const __u32 slot = only_slot(t, key, hash, key_words);
	struct xg_session_cold *cold;
	__u64 meta;

	if (slot == XG_NO_SLOT)
		return false;
	meta = meta_at(t, slot);
	cold = &t->cold[slot];
	if (xg_meta_owner(meta) != claim->owner || xg_meta_epoch(meta) != state.epoch ||
	    !(state.flags & XG_OWNER_ACTIVE) || (xg_meta_flags(meta) & XG_META_LINGER) ||
	    (__s32)(claim->position - cold->position) <= 0)
		return false;
	if (claim->flags & XG_META_LINGER) {
		cold->position = claim->position;
		cold->changed_at_ms = claim->now_ms;
		set_meta(t, slot, meta | (__u64)XG_META_LINGER << XG_META_FLAGS_SHIFT);
		return true;
	}
	set_meta(t, slot, 0);
	t->used--;
	if (is_displaced(meta))
		decrement_overflow(t, xg_hash_bucket1(hash, t->buckets));
	return true;
}

bool xg_session_table_open(struct xg_session_table *t, const __u64 *key, __u64 hash,
			   const struct xg_session_claim *claim)
{
	if (t->successor)
		return false;
	return t->key_words == 1 ? open_new(t, key, hash, claim, 1) :
				   open_new(t, key, hash, claim, 3);
}

bool xg_session_table_end(struct xg_session_table *t, const __u64 *key, __u64 hash,
			  const struct xg_session_claim *claim)
{
	if (t->successor)
		return false;
	return t->key_words == 1 ? end_open(t, key, hash, claim, 1) :
				   end_open(t, key, hash, claim, 3);
}

/* ---- Prefetching ---- */

/* gcc 12 treats a function that only prefetches as a no-op and removes its calls. An empty asm
 * statement in the function prevents that. */
#define HAS_EFFECT() __asm__ volatile("")

void xg_session_table_prefetch_cold(const struct xg_session_table *t, const __u64 *hashes,
				    unsigned int count)
{
	HAS_EFFECT();
	for (unsigned int i = 0; i < count; i++) {
		const size_t first = xg_hash_bucket1(hashes[i], t->buckets);

		__builtin_prefetch(&t->cold[first * XG_BUCKET_ENTRIES], 1);
	}
}

/* Returns whether the bucket has the slot that an update needs. A session that opens needs a free
 * slot. A session that closes needs an entry with the same hash check. */
XG_INLINE bool has_needed_slot(const __u64 *entry, __u64 hash, bool opens, const int key_words)
{
	const __u64 sought = opens ? 0 : USED | (__u64)xg_hash_check(hash) << XG_META_CHECK_SHIFT;
	const __u64 mask = opens ? USED : USED_AND_CHECK;
	bool found = false;

	UNROLLED
	for (int i = 0; i < XG_BUCKET_ENTRIES; i++, entry += key_words + 1)
		found |= (entry[key_words] & mask) == sought;
	return found;
}

XG_INLINE void prefetch_rest(const struct xg_session_table *t, const __u64 *hashes,
			     unsigned int count, bool opens, const int key_words)
{
	for (unsigned int i = 0; i < count; i++) {
		const __u32 first = xg_hash_bucket1(hashes[i], t->buckets);
		const __u64 *entries = entries_of(t, first, key_words);
		const bool needs_second = !has_needed_slot(entries, hashes[i], opens, key_words);
		__u32 second;

		if (!(opens & needs_second) && !xg_meta_overflows(entries[key_words]))
			continue;
		second = xg_hash_bucket2(hashes[i], t->buckets);
		prefetch_bucket(entries_of(t, second, key_words), key_words);
		if (needs_second)
			__builtin_prefetch(&t->cold[(size_t)second * XG_BUCKET_ENTRIES], 1);
	}
}

void xg_session_table_prefetch_rest(const struct xg_session_table *t, const __u64 *hashes,
				    unsigned int count, bool opens)
{
	HAS_EFFECT();
	if (t->key_words == 1)
		prefetch_rest(t, hashes, count, opens, 1);
	else
		prefetch_rest(t, hashes, count, opens, 3);
}
