/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Notes whether the router sends clients to this host, as opposed to health checks.
 *
 * A balancer keeps checking a host that it has taken out. Its checks are recognised by their
 * addresses in `hand_off_exempt`, or else by their pattern: one address opens one connection to a
 * service at a time, again and again. The result never decides what happens to the packet.
 *
 * The program sets flags, which the agent reads and clears (dataplane/runtime/reports.py). While
 * a flag is set, its packets need no further work, so a busy host examines only a few each second.
 */
#ifndef XG_BPF_ARRIVALS_H
#define XG_BPF_ARRIVALS_H

#include "bpf/lib/hand_off.h"

#define CHECK_INTERVAL_MIN_MS 500
#define CHECK_INTERVAL_MAX_MS 60000
#define CHECK_DURATION_MAX_MS 2000
#define SOURCE_BITS 12	/* The table has room for the checkers of some hundred services. */

/* The last connection that an address has opened to a service. */
struct source {
	__u32 opened_at_ms;
	__u16 tag;		/* Further bits of the hash of address and service. */
	__u16 check_port_be;	/* The connection's source port if it is a check, or else 0. */
};

struct arrivals {
	__u8 has_opening[XG_SERVICES];	/* By slot: a client has tried to open a session. */
	__u8 has_other;			/* A client has sent another packet. */
	__u8 reserved[63];
	struct source sources[1 << SOURCE_BITS];
};

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct arrivals);
} arrivals SEC(".maps");

static __always_inline struct arrivals *the_arrivals(void)
{
	__u32 zero = 0;

	return bpf_map_lookup_elem(&arrivals, &zero);
}

/* Returns whether a packet fits the pattern of a health check. The function is global so that the
 * verifier checks it once. */
__noinline int is_periodic_check(const struct xg_packet *packet, __u32 slot, int is_opening)
{
	struct arrivals *all = the_arrivals();
	struct source *source;
	__u64 hash = slot;
	__u32 age_ms;
	int is_known;

	if (!packet || !all)
		return 0;
	for (int word = 0; word < 4; word++)
		hash = (hash ^ packet->source_be[word]) * 0x9e3779b97f4a7c15ull;
	source = &all->sources[hash >> (64 - SOURCE_BITS)];
	age_ms = coarse_ms() - source->opened_at_ms;
	is_known = source->tag == (__u16)(hash >> 32);
	if (!is_opening)
		return is_known && source->check_port_be == packet->source_port_be &&
		       age_ms < CHECK_DURATION_MAX_MS;
	is_known &= age_ms >= CHECK_INTERVAL_MIN_MS && age_ms < CHECK_INTERVAL_MAX_MS;
	source->opened_at_ms += age_ms;
	source->tag = (__u16)(hash >> 32);
	source->check_port_be = is_known ? packet->source_port_be : 0;
	return is_known;
}

/* Returns whether note_arrival() has nothing to do for a packet that opens no session. */
static __always_inline int has_noted_other_arrival(void)
{
	struct arrivals *all = the_arrivals();

	return all && all->has_other;
}

/* Notes a packet from the router. The segments of local connections need not be noted. */
static __always_inline void note_arrival(const struct xg_packet *packet, __u32 slot, int is_opening)
{
	struct arrivals *all = the_arrivals();
	__u8 *flag;

	if (!all)
		return;
	flag = is_opening ? &all->has_opening[XG_MASKED(slot, XG_SERVICES - 1)] : &all->has_other;
	if (*flag || is_periodic_check(packet, slot, is_opening) || is_exempt(packet))
		return;
	*flag = 1;
}

#endif
