/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Limits the rate of a flow's events, and that of floods and ICMP errors.
 */
#ifndef XG_BPF_RATE_LIMITS_H
#define XG_BPF_RATE_LIMITS_H

#include "bpf/lib/session_maps.h"

#define RECENT_HOT_MS 100	/* The shortest interval between two events for one flow. */
/* The most misses that a live client causes in RECENT_HOT_MS. A client that downloads at 100 Mbit/s
 * sends about this many ACKs in that time. */
#define RECENT_PACKETS_MAX 512

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 2 * XG_RECENT);
	__type(key, __u32);
	__type(value, struct event_dedup);
} event_dedup SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, XG_RATE_LIMITS);
	__type(key, __u32);
	/* The time at which the token bucket is full again (CLOCK_MONOTONIC). */
	__type(value, __u64);
} rate_limits SEC(".maps");

enum recent {
	RECENT_NEW,	/* The flow was not in the cache, and has been added. */
	RECENT_SEEN,	/* The flow is in the cache, and had no recent event. */
	RECENT_HOT,	/* The flow is in the cache, and had an event within RECENT_HOT_MS. */
	RECENT_FLOODING,	/* As RECENT_HOT, with more packets than a live client sends. */
};

/* Returns whether the flow has had no recent event, so that the agent may be sent one. With
 * `||`, clang would keep the value in a register, and compare it after dedup_event() has ended. */
static __always_inline int is_event_due(enum recent recent)
{
	return (recent == RECENT_NEW) | (recent == RECENT_SEEN);
}

/* The kind of event is mixed into the flow's hash, so that each kind has its own cache entry. */
#define DEDUP_MISS 0
#define DEDUP_CLAIM ~0ull
#define DEDUP_MISDIRECTED 0x5555555555555555ull
#define DEDUP_QUIC_ID 0xaaaaaaaaaaaaaaaaull
#define DEDUP_TRANSIENT 0x3333333333333333ull

static __always_inline struct event_dedup *dedup_entry(__u64 hash)
{
	__u32 index = (__u32)hash & (2 * XG_RECENT - 1);

	return bpf_map_lookup_elem(&event_dedup, &index);
}

/* Records a flow in a small cache, and returns its earlier state. Newer flows overwrite older ones,
 * which is harmless: a wrong result costs only one token of a rate limit. The cache is separate
 * from the one in retransmits.h, because a storm of random packets would evict the entries that
 * track retransmissions. */
static __always_inline enum recent dedup_event(__u64 hash, __u64 kind)
{
	__u32 at_ms = (__u32)(monotonic_ns() / 1000000);
	__u32 tag = (__u32)((hash ^ kind) >> 32);
	struct event_dedup *last = dedup_entry(hash ^ kind);
	int seen;

	if (!last)
		return RECENT_HOT;
	seen = last->tag == tag;
	if (seen && at_ms - last->at_ms < RECENT_HOT_MS)
		return last->packets++ < RECENT_PACKETS_MAX ? RECENT_HOT : RECENT_FLOODING;
	last->tag = tag;
	last->at_ms = at_ms;
	last->packets = 0;
	return seen ? RECENT_SEEN : RECENT_NEW;
}

/* Returns whether dedup_event() has recorded the flow in the last `age_max_ms`. */
static __always_inline int had_event(__u64 hash, __u64 kind, __u32 age_max_ms)
{
	struct event_dedup *last = dedup_entry(hash ^ kind);

	return last && last->tag == (__u32)((hash ^ kind) >> 32) &&
	       (__u32)(monotonic_ns() / 1000000) - last->at_ms < age_max_ms;
}

/* Records a miss and its numbers, as dedup_event() does. */
static __always_inline enum recent dedup_miss(const struct xg_packet *packet, __u64 hash)
{
	struct event_dedup *last = dedup_entry(hash ^ DEDUP_MISS);

	if (last) {
		last->seq = packet->seq;
		last->ack = packet->ack;
	}
	return dedup_event(hash, DEDUP_MISS);
}

/* Returns whether a rate limit allows one more packet, and then charges it for `packets`. It uses
 * the generic cell rate algorithm (GCRA), with one 64-bit timestamp per limit. Two CPUs may race
 * for the same token, which is acceptable because the limit only guards against packet storms. */
static __always_inline int rate_limit_allows_many(const struct xg_config *cfg, __u32 limit,
						  __u32 packets)
{
	__u64 *full_at = bpf_map_lookup_elem(&rate_limits, &limit);
	__u64 now = monotonic_ns();
	__u64 start;

	if (!full_at)
		return 0;
	if (cfg->rate_interval_ns[XG_MASKED(limit, XG_RATE_LIMITS - 1)] == 0)
		return 1;
	start = *full_at > now ? *full_at : now;
	if (start - now > cfg->rate_burst_ns)
		return 0;
	*full_at = start + packets * cfg->rate_interval_ns[XG_MASKED(limit, XG_RATE_LIMITS - 1)];
	return 1;
}

static __always_inline int rate_limit_allows(const struct xg_config *cfg, __u32 limit)
{
	return rate_limit_allows_many(cfg, limit, 1);
}

#endif
