/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Implements the burst look-up generically. session_burst.c includes it once per instruction set.
 *
 * Before each inclusion, an instruction set's header defines XG_ISA(name), XG_TARGET, XG_LANES and
 * the type XG_ISA(lanes). XG_LANES is the number of sessions that are handled at once, and the type
 * is a vector of XG_LANES words. The header also defines these functions:
 *
 *   rotate     rotates each word by a constant number of bits
 *   multiply   multiplies the lower half of each word by a 32-bit number
 *   states     loads the states of XG_LANES owners
 *   scan       searches the buckets of XG_LANES sessions, starting at index `at`. For each session,
 *              it writes the meta word of the matching entry (valid or not), or 0 if none matches.
 *              It returns a bitmap of the sessions that were not found but may be in their second
 *              bucket.
 *
 * No branch depends on the search results, because one misprediction costs more than the rest of a
 * look-up.
 */

/* Computes SipHash-1-3 (packet/siphash.h) for XG_LANES sessions. From each hash, it derives the
 * session's first bucket and the 32-bit check value that the session's meta word must contain. */
XG_TARGET XG_INLINE void XG_ISA(locate)(const __u64 hash_key[2], __u32 buckets,
					    struct xg_burst_plan *plan, const int key_words,
					    unsigned int at)
{
	XG_ISA(lanes) v0 = (XG_ISA(lanes)){ 0 } + (hash_key[0] ^ XG_SIP_INIT0);
	XG_ISA(lanes) v1 = (XG_ISA(lanes)){ 0 } + (hash_key[1] ^ XG_SIP_INIT1);
	XG_ISA(lanes) v2 = (XG_ISA(lanes)){ 0 } + (hash_key[0] ^ XG_SIP_INIT2);
	XG_ISA(lanes) v3 = (XG_ISA(lanes)){ 0 } + (hash_key[1] ^ XG_SIP_INIT3);

	UNROLLED
	for (int i = 0; i <= key_words; i++) {
		XG_ISA(lanes) word = (XG_ISA(lanes)){ 0 } + XG_SIP_LENGTH(key_words);

		if (i < key_words)
			memcpy(&word, &plan->first.words[i][at], sizeof(word));
		v3 ^= word;
		XG_SIP_ROUND(XG_ISA(rotate), v0, v1, v2, v3);
		v0 ^= word;
	}
	v2 ^= (XG_ISA(lanes)){ 0 } + XG_SIP_FINAL;
	UNROLLED
	for (int i = 0; i < 3; i++)
		XG_SIP_ROUND(XG_ISA(rotate), v0, v1, v2, v3);
	v0 ^= v1 ^ v2 ^ v3;
	memcpy(&plan->hashes[at], &v0, sizeof(v0));
	v1 = v0 >> 32 | USED;	/* The vector form of xg_hash_check(). */
	memcpy(&plan->first.used[at], &v1, sizeof(v1));
	v1 = XG_ISA(multiply)(v0, buckets) >> 32;	/* The vector form of xg_hash_bucket1(). */
	v1 = (v1 + 1) * BUCKET_BYTES(key_words);
	memcpy(&plan->first.at[at], &v1, sizeof(v1));
}

/* Applies xg_meta_valid() to XG_LANES meta words. Sets each invalid word to 0, and clears the
 * PLACEMENT_BITS of each valid word. Returns the new words. */
XG_TARGET XG_INLINE XG_ISA(lanes) XG_ISA(mask_invalid)(const struct xg_owner_state *owners,
							__u64 *metas)
{
	XG_ISA(lanes) meta, state, age, previous, valid;

	memcpy(&meta, metas, sizeof(meta));
	state = XG_ISA(states)(owners, metas);
	/* A valid entry has its owner's current epoch (age 0). If the owner has XG_OWNER_PREVIOUS,
	 * the previous epoch (age 1) is valid too. */
	age = (state - (meta >> XG_META_EPOCH_SHIFT)) & 0xff;
	previous = state / STATE(XG_OWNER_PREVIOUS) & 1;
	valid = (XG_ISA(lanes))(((age & ~previous) | (~state & STATE(XG_OWNER_ACTIVE))) == 0);
	valid |= (XG_ISA(lanes))((meta & UNOWNED) == UNOWNED);
	meta &= valid & ~PLACEMENT_BITS;
	memcpy(metas, &meta, sizeof(meta));
	return meta;
}

XG_TARGET XG_INLINE void XG_ISA(plan)(const struct xg_session_table *t, const void *packed,
					  const int key_words, unsigned int count,
					  struct xg_burst_plan *plan)
{
	const __u64 hash_key[2] = { t->header->hash_key[0], t->header->hash_key[1] };
	const char *memory = (const char *)t->memory;

	unpack(&plan->first, packed, key_words, count);
	for (unsigned int at = 0; at < count; at += XG_LANES) {
		XG_ISA(locate)(hash_key, t->buckets, plan, key_words, at);
		if (at < PREFETCH_DISTANCE(key_words)) {
			prefetch_some(memory, &plan->first, key_words, at, XG_LANES);
			continue;
		}
		for (unsigned int i = at; i < at + XG_LANES; i++)
			prefetch_to_l2(memory + plan->first.at[i], key_words);
	}
}

/* Scans one bucket for each session. Returns a bitmap of the sessions that need a second bucket. */
XG_TARGET XG_INLINE __u64 XG_ISA(search)(const char *memory, struct xg_burst_search *search,
					     const int key_words, const unsigned int distance,
					     __u64 *metas)
{
	const unsigned int count = search->count;
	__u64 overflow = 0;

	search->torn = 0;
	for (unsigned int at = 0; at < count; at += XG_LANES) {
		if (distance && at + distance < count)
			prefetch_some(memory, search, key_words, at + distance, XG_LANES);
		overflow |= (__u64)XG_ISA(scan)(memory, search, key_words, at, &metas[at]) << at;
	}
	return overflow & (count < XG_BURST_MAX ? (1ull << count) - 1 : ~0ull);
}

/* Searches the first buckets, and then the second buckets that are needed. */
XG_TARGET XG_INLINE void XG_ISA(finish)(const struct xg_session_table *t,
					    struct xg_burst_plan *plan, const int key_words)
{
	const char *memory = (const char *)t->memory;
	__u64 metas[XG_BURST_MAX] XG_PLAN_ALIGNED;
	XG_ISA(lanes) any = { 0 };

	load_moves(t, plan);
	plan->rest = XG_ISA(search)(memory, &plan->first, key_words, PREFETCH_DISTANCE(key_words),
				    plan->metas);
	plan_rest(t, plan, key_words);
	for (unsigned int at = 0; at < plan->first.count; at += XG_LANES)
		any |= XG_ISA(mask_invalid)(t->owners, &plan->metas[at]);

	XG_ISA(search)(memory, &plan->second, key_words, 0, metas);
	for (unsigned int at = 0; at < plan->second.count; at += XG_LANES)
		any |= XG_ISA(mask_invalid)(t->owners, &metas[at]);
	plan->any_meta = 0;
	for (unsigned int lane = 0; lane < XG_LANES; lane++)
		plan->any_meta |= any[lane];
	put_rest(plan, metas);
	retry_if_changed(t, plan, key_words);
}

XG_TARGET static void XG_ISA(plan4)(const struct xg_session_table *t, const void *keys,
				    unsigned int count, struct xg_burst_plan *plan)
{
	XG_ISA(plan)(t, keys, 1, count, plan);
}

XG_TARGET static void XG_ISA(plan6)(const struct xg_session_table *t, const void *keys,
				    unsigned int count, struct xg_burst_plan *plan)
{
	XG_ISA(plan)(t, keys, 3, count, plan);
}

XG_TARGET static void XG_ISA(finish4)(const struct xg_session_table *t, struct xg_burst_plan *plan)
{
	XG_ISA(finish)(t, plan, 1);
}

XG_TARGET static void XG_ISA(finish6)(const struct xg_session_table *t, struct xg_burst_plan *plan)
{
	XG_ISA(finish)(t, plan, 3);
}

#undef XG_ISA
#undef XG_LANES
#undef XG_TARGET
