/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Collects the session keys of a burst, and looks up those of each address family together, so
 * that their cache misses overlap.
 */
#ifndef XG_LOOKUPS_H
#define XG_LOOKUPS_H

#include "forward/trace.h"
#include "table/session_growth.h"
#include "table/session_idle.h"

struct lookups {
	uint32_t count4, count6;
	__u64 keys4[XG_BURST];
	__u64 keys6[XG_BURST][XG_KEY_WORDS_MAX];
	__u64 metas[2 * XG_BURST];	/* The results for IPv6 begin at XG_BURST. */
};

/* Adds a packet's session, and returns the place where find_sessions() stores its meta word. */
XG_INLINE const __u64 *add_lookup(struct lookups *lookups, const struct xg_packet *packet,
				  const struct xg_service *service)
{
	if (packet->family == 4) {
		xg_forward_key(packet, service->slot, &lookups->keys4[lookups->count4]);
		return &lookups->metas[lookups->count4++];
	}
	xg_forward_key(packet, service->slot, lookups->keys6[lookups->count6]);
	return &lookups->metas[XG_BURST + lookups->count6++];
}

/* The table may have been replaced by a larger one, so this function updates `*table`. */
static void find_in(const struct xg_session_table **table, const void *keys, uint32_t count,
		    __u64 *metas)
{
	*table = xg_session_table_latest(*table);
	if (!*table)
		memset(metas, 0, count * sizeof(*metas));
	else if (XG_TRACING)	/* An explanation does not keep an entry from expiring. */
		xg_session_table_find_burst(*table, keys, count, metas);
	else
		xg_session_table_use_burst(*table, keys, count, metas);
}

XG_INLINE void find_sessions(struct xg_forwarder *forwarder, struct lookups *all)
{
	if (all->count4)
		find_in(&forwarder->table4, all->keys4, all->count4, all->metas);
	if (all->count6)
		find_in(&forwarder->table6, all->keys6, all->count6, all->metas + XG_BURST);
}

/* Returns the meta word of one packet's session, or 0. */
static __u64 find_session(struct xg_forwarder *forwarder, const struct xg_packet *packet,
			  const struct xg_service *service)
{
	struct lookups one;
	const __u64 *meta;

	one.count4 = one.count6 = 0;
	meta = add_lookup(&one, packet, service);
	find_sessions(forwarder, &one);
	return *meta;
}

#endif
