/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Defines the lock-free read protocol of the session table, a cuckoo hash table with one writer and
 * many readers.
 *
 * A lookup never blocks and never writes shared memory. A reader follows these steps:
 *
 *   1. Hash the key with the header's hash_key, and compute both buckets and the check bits.
 *   2. Load header.moves (acquire).
 *   3. Probe the first bucket, and then the second if xg_bucket*_overflows() is true. A matching
 *      meta word is the result, if xg_meta_valid() accepts it for its owner's state (one 64-bit
 *      load).
 *   4. If nothing matched, load header.moves again, after an acquire fence. If it has changed, an
 *      entry may have moved from the bucket not yet probed to the bucket already probed. Return
 *      to step 2, for at most XG_LOOKUP_TRIES attempts in total.
 *
 * This is sufficient because the writer first stores the entry's copy, then increments `moves`, and
 * then clears the old slot, each with a release store. A reader that saw the cleared slot therefore
 * sees the new counter in step 4, and a reader that began with the new counter sees the copy. A
 * reader that runs out of attempts reports the session as absent. A TCP segment is then flooded,
 * but a UDP datagram may reach the local server instead of its owner's.
 *
 * The argument needs both acquire operations. Without the one in step 2, the probes may be older
 * than the first counter. Without the one in step 4, the second counter may be older than the
 * probes. BPF has neither (bpf/lib/ordering.h). There, the buckets' addresses depend on the counter
 * of step 2, and step 4 begins with order_loads(), so that only a miss pays for a barrier.
 *
 * A bucket's overflow count is incremented before an entry is put into its second bucket, and
 * returns to zero only after the last such entry is cleared. So a reader that finds the count zero
 * can skip the second bucket. It can then miss only an entry that is being moved, which step 4
 * detects. As a result, most lookups, including most misses, read only one bucket.
 *
 * The key and the meta word are two separate loads. If the slot is reused between them, the meta
 * word has the check bits of another session, and the entry reads as absent. The check bits are
 * independent of the bucket, so two sessions in one bucket have the same check bits with a
 * probability of only 2^-32.
 */
#ifndef XG_SESSION_LOOKUP_H
#define XG_SESSION_LOOKUP_H

#include "packet/siphash.h"
#include "packet/xg_types.h"

/* The most attempts of one lookup. An entry that moves during four attempts in a row is changing
 * faster than packets arrive, and more attempts would let the writer stall a reader. */
#define XG_LOOKUP_TRIES 4

/* The most buckets in a table. Both buckets of a session are derived from the same 32 bits of its
 * hash, and at this limit the first bucket uses 26 of them. The other six bits let sessions with
 * the same first bucket have different second buckets. The number of buckets is even and at least
 * two, so that a session's two buckets differ. */
#define XG_TABLE_BUCKETS_MAX (1u << 26)

/* Loads 64 bits in a single access, which the compiler may neither split nor repeat. */
#ifdef __bpf__
#define XG_LOAD64(p) (*(const volatile __u64 *)(p))
#else
#define XG_LOAD64(p) __atomic_load_n((const __u64 *)(p), __ATOMIC_RELAXED)
#endif

XG_INLINE __u64 xg_hash4(const __u64 hash_key[2], __u64 key)
{
	return xg_siphash13_1(hash_key, key);
}

XG_INLINE __u64 xg_hash6(const __u64 hash_key[2], const __u64 key[3])
{
	return xg_siphash13_3(hash_key, key);
}

XG_INLINE __u32 xg_hash_check(__u64 hash)
{
	return (__u32)(hash >> 32);
}

/* Maps 32 uniform bits to a bucket index. It takes the upper half of a product to avoid a
 * division. */
XG_INLINE __u32 xg_hash_scale(__u32 bits, __u32 buckets)
{
	return (__u32)((__u64)bits * buckets >> 32);
}

XG_INLINE __u32 xg_hash_bucket1(__u64 hash, __u32 buckets)
{
	return xg_hash_scale((__u32)hash, buckets);
}

/* Returns the second bucket, which always differs from the first bucket. The function applies
 * Murmur3's 32-bit finalizer to the lower half of the hash; the upper half provides the check bits.
 * All 32 bits contribute, so sessions with the same first bucket can have different second
 * buckets. */
XG_INLINE __u32 xg_hash_bucket2(__u64 hash, __u32 buckets)
{
	__u32 first = xg_hash_bucket1(hash, buckets);
	__u32 mixed = (__u32)hash;

	mixed ^= mixed >> 16;
	mixed *= 0x85ebca6bu;
	mixed ^= mixed >> 13;
	mixed *= 0xc2b2ae35u;
	mixed ^= mixed >> 16;
	mixed = xg_hash_scale(mixed, buckets);
	/* `mixed ^ 1` is a valid index, because `buckets` is even. */
	return mixed == first ? mixed ^ 1 : mixed;
}

XG_INLINE __u32 xg_meta_check(__u64 meta)
{
	return (__u32)(meta >> XG_META_CHECK_SHIFT);
}

XG_INLINE __u16 xg_meta_owner(__u64 meta)
{
	return (__u16)(meta >> XG_META_OWNER_SHIFT);
}

XG_INLINE __u8 xg_meta_epoch(__u64 meta)
{
	return (__u8)(meta >> XG_META_EPOCH_SHIFT);
}

XG_INLINE __u8 xg_meta_flags(__u64 meta)
{
	return (__u8)(meta >> XG_META_FLAGS_SHIFT);
}

XG_INLINE __u64 xg_meta_make(__u32 check, __u16 owner, __u8 epoch, __u8 flags)
{
	return (__u64)check << XG_META_CHECK_SHIFT | (__u64)owner << XG_META_OWNER_SHIFT |
	       (__u64)epoch << XG_META_EPOCH_SHIFT |
	       (__u64)(flags | XG_META_USED) << XG_META_FLAGS_SHIFT;
}

/* Returns whether an entry is valid, given its owner's state. An entry becomes invalid when its
 * owner dies or leaves. An entry with XG_HOST_UNOWNED has no owner, and is always valid. */
XG_INLINE int xg_meta_valid(__u64 meta, struct xg_owner_state state)
{
	__u8 epoch = xg_meta_epoch(meta);

	if (!(xg_meta_flags(meta) & XG_META_USED))
		return 0;
	if (xg_meta_owner(meta) == XG_HOST_UNOWNED)
		return 1;
	if (!(state.flags & XG_OWNER_ACTIVE))
		return 0;
	if (epoch == state.epoch)
		return 1;
	return (state.flags & XG_OWNER_PREVIOUS) && epoch == (__u8)(state.epoch - 1);
}

/* Returns whether the session is lost and its owner has a reset policy (either bit of
 * XG_OWNER_RESET_ON_RETRANSMIT). xg_meta_valid() rejects the entry of a lost session, except when
 * the owner is still active and merely unreachable. */
XG_INLINE int xg_meta_lost(__u64 meta, struct xg_owner_state state)
{
	__u8 epoch = xg_meta_epoch(meta);

	if (!(state.flags & XG_OWNER_RESET_ON_RETRANSMIT) ||
	    (xg_meta_flags(meta) & (XG_META_USED | XG_META_LINGER)) != XG_META_USED)
		return 0;
	if (epoch == state.epoch)
		return (state.flags & XG_OWNER_UNREACHABLE) != 0;
	return !(state.flags & XG_OWNER_PREVIOUS) && epoch == (__u8)(state.epoch - 1);
}

XG_INLINE int xg_meta_matches(__u64 meta, __u32 check)
{
	return (xg_meta_flags(meta) & XG_META_USED) && xg_meta_check(meta) == check;
}

/* Returns the meta word of `key` in this bucket, or 0. The entry may be invalid. */
XG_INLINE __u64 xg_bucket4_find(const struct xg_bucket4 *b, __u64 key, __u32 check)
{
	for (int i = 0; i < XG_BUCKET_ENTRIES; i++) {
		__u64 meta;

		if (XG_LOAD64(&b->entries[i].key) != key)
			continue;
		meta = XG_LOAD64(&b->entries[i].meta);
		if (xg_meta_matches(meta, check))
			return meta;
	}
	return 0;
}

XG_INLINE int xg_meta_overflows(__u64 first_meta)
{
	return (first_meta >> XG_META_FLAGS_SHIFT & XG_META_OVERFLOW_COUNT) != 0;
}

/* Returns whether any entry with `b` as its first bucket may be stored in its second bucket. */
XG_INLINE int xg_bucket4_overflows(const struct xg_bucket4 *b)
{
	return xg_meta_overflows(XG_LOAD64(&b->entries[0].meta));
}

XG_INLINE int xg_bucket6_overflows(const struct xg_bucket6 *b)
{
	return xg_meta_overflows(XG_LOAD64(&b->entries[0].meta));
}

XG_INLINE __u64 xg_bucket6_find(const struct xg_bucket6 *b, const __u64 key[3], __u32 check)
{
	for (int i = 0; i < XG_BUCKET_ENTRIES; i++) {
		const struct xg_entry6 *entry = &b->entries[i];
		__u64 meta;

		/* Compare the ports first, because the sessions of one client differ only there. */
		if (XG_LOAD64(&entry->key[2]) != key[2] || XG_LOAD64(&entry->key[0]) != key[0] ||
		    XG_LOAD64(&entry->key[1]) != key[1])
			continue;
		meta = XG_LOAD64(&entry->meta);
		if (xg_meta_matches(meta, check))
			return meta;
	}
	return 0;
}

#endif
