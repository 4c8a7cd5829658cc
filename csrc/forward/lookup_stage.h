/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Looks up the session keys of a burst in the session table, as the pipeline's second stage.
 *
 * The look-up follows the steps of table/session_burst.h. Each step except the last prefetches the
 * memory that the next step reads.
 *
 * Only forward.c and explain.c include this file.
 */
#ifndef XG_LOOKUP_STAGE_H
#define XG_LOOKUP_STAGE_H

#include <string.h>

#include "forward/pipeline.h"
#include "table/session_growth.h"

/* Switches to the tables that have replaced the forwarder's by growing. */
static void follow_tables(struct xg_forwarder *forwarder)
{
	forwarder->table4 = xg_session_table_latest(forwarder->table4);
	forwarder->table6 = xg_session_table_latest(forwarder->table6);
}

static void plan_lookup(const struct xg_session_table *table, struct lookup *lookup)
{
	if (lookup->count && table)
		xg_session_table_plan(table, lookup->keys, lookup->count, &lookup->plan);
	else	/* Without a table, no session is found. */
		memset(lookup->plan.metas, 0, lookup->count * sizeof(*lookup->plan.metas));
}

static void plan_half(const struct xg_forwarder *forwarder, struct half *half)
{
	plan_lookup(forwarder->table4, &half->v4);
	plan_lookup(forwarder->table6, &half->v6);
}

static void probe_half(const struct xg_forwarder *forwarder, struct half *half)
{
	if (half->v4.count && forwarder->table4)
		xg_session_table_probe(forwarder->table4, &half->v4.plan);
	if (half->v6.count && forwarder->table6)
		xg_session_table_probe(forwarder->table6, &half->v6.plan);
}

static void finish_half(const struct xg_forwarder *forwarder, struct half *half)
{
	if (half->v4.count && forwarder->table4)
		xg_session_table_finish(forwarder->table4, &half->v4.plan);
	if (half->v6.count && forwarder->table6)
		xg_session_table_finish(forwarder->table6, &half->v6.plan);
}

/* Returns the meta word that the look-up found for a frame. The frame must have a session key. */
static __u64 meta_of(const struct pipeline *pipeline, struct half *half, uint32_t frame)
{
	return lookup_of(half, &pipeline->packets[frame])->plan.metas[pipeline->key_index[frame]];
}

#endif
