// SPDX-License-Identifier: BSD-2-Clause
/*
 * Looks up many sessions at once, with the widest vector instructions that the CPU supports.
 *
 * This code is a reader of the table. It follows the protocol of packet/session_lookup.h, but
 * checks the move counter once per burst instead of once per session.
 */
#include "table/session_burst.h"
#include "table/session_idle.h"
#include "table/session_slots.h"

#include <errno.h>

#if defined(__x86_64__)
#include <immintrin.h>
#endif

#define LANES_MAX 8u
#define OVERFLOW_BITS ((__u64)XG_META_OVERFLOW_COUNT << XG_META_FLAGS_SHIFT)
#define UNOWNED ((__u64)XG_HOST_UNOWNED << XG_META_OWNER_SHIFT)
/* Shifts a flag of struct xg_owner_state to its position in the struct's 64-bit word. */
#define STATE(flag) ((__u64)(flag) << 8)
/* Loads the state of the owner that metas[i] names. Each lane is loaded separately, because gather
 * instructions are slow on some CPUs. */
#define STATE_OF(i) XG_LOAD64(&owners[xg_meta_owner(metas[i])])

/* The size of a bucket in bytes. The table header occupies the same size. */
#define BUCKET_BYTES(key_words) ((__u64)((key_words) + 1) * XG_BUCKET_ENTRIES * sizeof(__u64))

/* The number of sessions by which the L1 prefetch runs ahead. It must be a multiple of XG_LANES for
 * every instruction set. A core can track only a few dozen outstanding L1 misses, and any further
 * prefetch stalls (Intel) or is dropped (Zen 4). The buckets of later sessions are therefore
 * prefetched into the L2 cache, which has its own miss buffers. */
#define PREFETCH_DISTANCE(key_words) ((key_words) == 1 ? 24u : 16u)

XG_INLINE void prefetch_to_l2(const char *bucket, const int key_words)
{
	__builtin_prefetch(bucket, 0, 2);
	if (key_words != 1)
		__builtin_prefetch(bucket + 64, 0, 2);
}

/* Pads the list with dummy sessions to a multiple of the widest vector's lane count. Their bucket
 * offset is 0, so they read the table header, which is valid memory. */
XG_INLINE void pad(struct xg_burst_search *search, const int key_words)
{
	for (unsigned int i = search->count; i % LANES_MAX; i++) {
		for (int word = 0; word < key_words; word++)
			search->words[word][i] = 0;
		search->used[i] = USED;
		search->at[i] = 0;
	}
}

XG_INLINE void unpack(struct xg_burst_search *search, const void *packed, const int key_words,
		      unsigned int count)
{
	const char *bytes = packed;

	search->count = count;
	if (key_words == 1)
		memcpy(search->words[0], bytes, count * sizeof(__u64));
	for (unsigned int i = 0; key_words == 3 && i < count; i++, bytes += 3 * sizeof(__u64)) {
		memcpy(&search->words[0][i], bytes, sizeof(__u64));
		memcpy(&search->words[1][i], bytes + 8, sizeof(__u64));
		memcpy(&search->words[2][i], bytes + 16, sizeof(__u64));
	}
	pad(search, key_words);
}

XG_INLINE void load_moves(const struct xg_session_table *t, struct xg_burst_plan *plan)
{
	/* With the acquire load, a reader that sees the new move count also sees the moved entry in
	 * its new slot. */
	plan->moves = __atomic_load_n(&t->header->moves, __ATOMIC_ACQUIRE);
}

/* Prefetches the buckets of `lanes` sessions, starting at index `at`. The range may include the
 * dummy sessions that pad() has added. */
XG_INLINE void prefetch_some(const char *memory, const struct xg_burst_search *search,
			     const int key_words, unsigned int at, const unsigned int lanes)
{
	UNROLLED
	for (unsigned int i = 0; i < lanes; i++)
		prefetch_bucket(memory + search->at[at + i], key_words);
}

XG_INLINE unsigned int lowest(__u64 bits)
{
	return (unsigned int)__builtin_ctzll(bits);
}

/* Queues session `i` for a search of its second bucket, and prefetches that bucket. */
XG_INLINE void plan_second(const struct xg_session_table *t, struct xg_burst_plan *plan,
			   const int key_words, unsigned int i)
{
	const __u64 bucket = xg_hash_bucket2(plan->hashes[i], t->buckets);
	const unsigned int index = plan->second.count++;

	plan->second.at[index] = (bucket + 1) * BUCKET_BYTES(key_words);
	prefetch_bucket((const char *)t->memory + plan->second.at[index], key_words);
	plan->second.used[index] = plan->first.used[i];
	for (int word = 0; word < key_words; word++)
		plan->second.words[word][index] = plan->first.words[word][i];
}

/* Fills in plan->second, the list of second buckets to search. The list is built early, in the
 * probe step, because the finish step reads it with vector loads. Those loads would stall on store
 * forwarding if they directly followed these scalar stores. */
XG_INLINE void plan_rest(const struct xg_session_table *t, struct xg_burst_plan *plan,
			 const int key_words)
{
	plan->second.count = 0;
	for (__u64 left = plan->rest; left; left &= left - 1)
		plan_second(t, plan, key_words, lowest(left));
	pad(&plan->second, key_words);
}

/* Copies the results from the second buckets to the positions of their sessions in plan->metas. */
XG_INLINE void put_rest(struct xg_burst_plan *plan, const __u64 *metas)
{
	for (__u64 left = plan->rest; left; left &= left - 1)
		plan->metas[lowest(left)] = *metas++;
	plan->first.torn |= plan->second.torn;
}

/* Repeats the look-up, one session at a time, for each session that was not found. The burst may
 * have missed an existing entry if the writer moved an entry meanwhile, or if a read was torn. */
static __attribute__((noinline)) void
find_again(const struct xg_session_table *t, struct xg_burst_plan *plan, int key_words)
{
	struct xg_burst_search *first = &plan->first;
	__u64 key[XG_KEY_WORDS_MAX] = { 0 };

	for (unsigned int i = 0; i < first->count; i++) {
		for (int word = 0; word < key_words; word++)
			key[word] = first->words[word][i];
		if (!plan->metas[i])
			plan->metas[i] = xg_session_find_one(t, key, plan->hashes[i]);
		plan->any_meta |= plan->metas[i];
	}
}

XG_INLINE void retry_if_changed(const struct xg_session_table *t, struct xg_burst_plan *plan,
				const int key_words)
{
	/* The fence ensures that the counter is read after the buckets, which matters on arm64. */
	__atomic_thread_fence(__ATOMIC_ACQUIRE);
	if (plan->first.torn || __atomic_load_n(&t->header->moves, __ATOMIC_RELAXED) != plan->moves)
		find_again(t, plan, key_words);
}

#include "table/session_burst_scalar.h"

#include "table/session_burst_body.h"

#if defined(__x86_64__)

#include "table/session_burst_avx2.h"

#include "table/session_burst_body.h"

/* The code for AVX2 once more, with AVX-512's rotations and registers but only 256 bits. */
#define XG_ISA(name) name##_narrow
#define XG_LANES 4u
#define XG_TARGET __attribute__((target("avx512f,avx512vl,bmi,bmi2")))
#define lanes_narrow lanes_avx2
#define rotate_narrow XG_SIP_ROTATE
#define multiply_narrow multiply_avx2
#define states_narrow states_avx2
#define scan_narrow scan_avx2

#include "table/session_burst_body.h"

#include "table/session_burst_avx512.h"

#include "table/session_burst_body.h"

#endif

typedef void (*plan_keys)(const struct xg_session_table *t, const void *keys, unsigned int count,
			  struct xg_burst_plan *plan);
typedef void (*next_step)(const struct xg_session_table *t, struct xg_burst_plan *plan);

/* The look-up steps for one instruction set. */
struct steps {
	plan_keys plan4, plan6;
	next_step finish4, finish6;
};

static enum xg_burst_isa widest = XG_BURST_ANY, preferred = XG_BURST_ANY;

#define STEPS(isa) { plan4_##isa, plan6_##isa, finish4_##isa, finish6_##isa }

static const struct steps steps_of[] = {
	[XG_BURST_ANY] = STEPS(any),
#if defined(__x86_64__)
	[XG_BURST_AVX2] = STEPS(avx2),
	[XG_BURST_AVX512_NARROW] = STEPS(narrow),
	[XG_BURST_AVX512] = STEPS(avx512),
#endif
};

#if defined(__x86_64__)

/* Detects the instruction set once, at load time. In a virtual machine CPUID traps, and costs as
 * much as a thousand look-ups. */
static __attribute__((constructor)) void find_widest(void)
{
	/* Each feature is checked separately, because a hypervisor may hide any of them. */
	if (!__builtin_cpu_supports("bmi") || !__builtin_cpu_supports("bmi2"))
		return;
	if (__builtin_cpu_supports("avx512f") && __builtin_cpu_supports("avx512dq") &&
	    __builtin_cpu_supports("avx512vl"))
		widest = XG_BURST_AVX512;
	else if (__builtin_cpu_supports("avx2"))
		widest = XG_BURST_AVX2;
	/* Skylake and Cascade Lake lower a core's clock after 512-bit instructions, which slows the
	 * kernel and the proxy too. They are recognized by their lack of VBMI2. */
	preferred = widest;
	if (widest == XG_BURST_AVX512 && !__builtin_cpu_supports("avx512vbmi2"))
		preferred = XG_BURST_AVX512_NARROW;
}

#endif

enum xg_burst_isa xg_session_burst_widest(void)
{
	return widest;
}

enum xg_burst_isa xg_session_burst_preferred(void)
{
	return preferred;
}

static void plan_by(const struct xg_session_table *t, enum xg_burst_isa isa, const void *keys,
		    unsigned int count, struct xg_burst_plan *plan)
{
	(t->key_words == 1 ? steps_of[isa].plan4 : steps_of[isa].plan6)(t, keys, count, plan);
}

void xg_session_table_plan(const struct xg_session_table *t, const void *keys, unsigned int count,
			   struct xg_burst_plan *plan)
{
	plan_by(t, preferred, keys, count, plan);
}

/* Completes a plan, and returns the table that has supplied its results. If a growth has replaced
 * the table meanwhile, the look-up may have read zeros, and is repeated in the successor. */
static const struct xg_session_table *find_by(const struct xg_session_table *t,
					      enum xg_burst_isa isa, const void *keys,
					      unsigned int count, struct xg_burst_plan *plan)
{
	const struct xg_session_table *next = t;

	do {
		t = next;
		plan_by(t, isa, keys, count, plan);
		(t->key_words == 1 ? steps_of[isa].finish4 : steps_of[isa].finish6)(t, plan);
	} while ((next = __atomic_load_n(&t->replaced_by, __ATOMIC_ACQUIRE)));
	return t;
}

int xg_session_table_find_burst_by(const struct xg_session_table *t, enum xg_burst_isa isa,
				   const void *keys, unsigned int count, __u64 *metas)
{
	struct xg_burst_plan plan;

	if (count > XG_BURST_MAX)
		return -EINVAL;
	if (isa > widest)
		return -EOPNOTSUPP;
	find_by(t, isa, keys, count, &plan);
	memcpy(metas, plan.metas, count * sizeof(*metas));
	return 0;
}

int xg_session_table_find_burst(const struct xg_session_table *t, const void *keys,
				unsigned int count, __u64 *metas)
{
	return xg_session_table_find_burst_by(t, preferred, keys, count, metas);
}

void xg_session_table_use_burst(const struct xg_session_table *t, const void *keys,
				unsigned int count, __u64 *metas)
{
	struct xg_burst_plan plan;

	t = find_by(t, preferred, keys, count, &plan);
	memcpy(metas, plan.metas, count * sizeof(*metas));
	if (!(plan.any_meta & IDLE))
		return;
	for (unsigned int i = 0; i < count; i++)
		if (metas[i] & IDLE)
			xg_session_mark_used(t, plan.hashes[i]);
}
