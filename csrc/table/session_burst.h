/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Exposes the first step of a burst look-up, which hashes the keys and prefetches the first bucket
 * of each session. The writer does other work while the prefetches complete.
 *
 * A plan belongs to the thread that created it.
 */
#ifndef XG_SESSION_BURST_H
#define XG_SESSION_BURST_H

#include "table/session_table.h"

#define XG_PLAN_ALIGNED __attribute__((aligned(64)))

/* A list of sessions, with one bucket to search for each. */
struct xg_burst_search {
	unsigned int count;
	unsigned int torn;	/* Nonzero if a read raced with the writer and must be repeated. */
	/* The keys, transposed: words[w][i] is word w of the key of session i. */
	__u64 words[XG_KEY_WORDS_MAX][XG_BURST_MAX] XG_PLAN_ALIGNED;
	/* The USED flag and the hash check that the meta word of a matching entry must have. */
	__u64 used[XG_BURST_MAX] XG_PLAN_ALIGNED;
	__u64 at[XG_BURST_MAX] XG_PLAN_ALIGNED;	/* The byte offset of the bucket in the table. */
};

/* The state that each step of the look-up passes to the next. */
struct xg_burst_plan {
	__u64 moves;		/* The table's move counter before the first bucket was read. */
	__u64 rest;		/* A bitmap of the sessions that may be in their second bucket. */
	__u64 any_meta;		/* The bitwise OR of the results. */
	__u64 hashes[XG_BURST_MAX] XG_PLAN_ALIGNED;
	/* The result for each session: the meta word of its valid entry, or 0. */
	__u64 metas[XG_BURST_MAX] XG_PLAN_ALIGNED;
	struct xg_burst_search first;	/* All sessions, in the caller's order. */
	struct xg_burst_search second;	/* The sessions in `rest`, without gaps. */
};

/* Starts the look-up of `count` keys, at most XG_BURST_MAX. The keys are packed without padding,
 * and may be unaligned. */
void xg_session_table_plan(const struct xg_session_table *table, const void *keys,
			   unsigned int count, struct xg_burst_plan *plan);

#endif
