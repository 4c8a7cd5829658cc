/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Notes whether the router sends clients to this host, as opposed to health checks.
 *
 * A balancer keeps checking a host that it has taken out, and only `hand_off_exempt` identifies it
 * for certain. Two decisions need an estimate for the other addresses, and their safe sides differ:
 *
 *   - `drain --wait-router` counts every address as a client, except a few with a steady rhythm.
 *   - The choice of takers counts only new addresses, and those that are too fast for a checker.
 *
 * The agent reads and clears the results (agent/dataplane/runtime/arrivals.py). They never decide
 * what happens to a packet. Once they are saturated, packets need no work, so a busy host examines
 * few.
 */
#ifndef XG_BPF_ARRIVALS_H
#define XG_BPF_ARRIVALS_H

#include "bpf/lib/hand_off.h"

#define CLIENTS_ENOUGH 16
#define SAME_OPENING_MS 250	/* The datagrams of one handshake count once. */
#define CHECK_DURATION_MS 2000	/* A checker opens at most CHECKS_MAX connections in this time. */
#define CHECKS_MAX 8
#define TWO_GAPS_MIN_MS 900	/* A steady checker opens at most two connections a second. */

struct source_key {
	__u32 address_be[4];
	__u32 slot;
};

/* The last connections that an address has opened to a service. */
struct source {
	__u32 opened_at_ms;
	__u32 gaps_ms[2];	/* Two checks from one address repeat after two gaps. */
	__u32 counted_since_ms;
	__u16 ports_be[2];
	__u16 count;
	__u16 steady;		/* One bit for each gap that has repeated; the latest is lowest. */
};

struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 16384);
	__type(key, struct source_key);
	__type(value, struct source);
} sources SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct xg_arrivals);
} arrivals SEC(".maps");

static __always_inline struct xg_arrivals *the_arrivals(void)
{
	__u32 zero = 0;

	return bpf_map_lookup_elem(&arrivals, &zero);
}

static __always_inline void name_source(struct xg_named_source *to, const struct xg_packet *packet,
					__u64 for_ms)
{
	__builtin_memcpy(to->address_be, packet->source_be, 16);
	to->until_ns = coarse_ns() + for_ms * 1000000;
}

/* Returns whether a steady source has one of the few places of ignored addresses. */
static __always_inline int is_ignored(struct xg_arrivals *all, const struct source *source,
				      const struct xg_packet *packet)
{
	struct xg_named_source *place = NULL;

	for (int i = 0; i < XG_CHECKERS; i++)
		if (xg_same_address(all->ignored[i].address_be, packet->source_be) ||
		    (!place && all->ignored[i].until_ns < coarse_ns()))
			place = &all->ignored[i];
	if (place)
		name_source(place, packet, source->gaps_ms[0] + source->gaps_ms[1] + 1000);
	return place != NULL;
}

/* Records a further opening. Returns whether the last two gaps have each repeated within 25 %. */
static __always_inline int is_steady(struct source *source, __u32 gap_ms, __u16 port_be)
{
	const __u32 slack_ms = source->gaps_ms[1] / 4 + 50;

	source->steady = source->steady << 1 |
			 (gap_ms - source->gaps_ms[1] + slack_ms <= 2 * slack_ms &&
			  gap_ms + source->gaps_ms[0] >= TWO_GAPS_MIN_MS &&
			  port_be != source->ports_be[0]);
	source->gaps_ms[1] = source->gaps_ms[0], source->gaps_ms[0] = gap_ms;
	source->ports_be[1] = source->ports_be[0], source->ports_be[0] = port_be;
	source->opened_at_ms += gap_ms;
	if (source->opened_at_ms - source->counted_since_ms >= CHECK_DURATION_MS)
		source->counted_since_ms = source->opened_at_ms, source->count = 0;
	source->count++;
	return (source->steady & 3) == 3;
}

/* The function is global so that the verifier checks it once. */
__noinline int examine_arrival(const struct xg_packet *packet, __u32 slot, int is_opening)
{
	struct xg_arrivals *all = the_arrivals();
	struct source first = { .opened_at_ms = coarse_ms() }, *source;
	struct source_key key = { .slot = slot };
	__u32 gap_ms;

	if (!packet || !all)
		return 0;
	__builtin_memcpy(key.address_be, packet->source_be, 16);
	first.ports_be[0] = packet->source_port_be;
	if ((source = bpf_map_lookup_elem(&sources, &key))) {
		gap_ms = first.opened_at_ms - source->opened_at_ms;
		if (gap_ms < (is_opening ? SAME_OPENING_MS : CHECK_DURATION_MS) &&
		    (first.ports_be[0] == source->ports_be[0] ||
		     first.ports_be[0] == source->ports_be[1]))
			return 0;
		if (is_opening && is_steady(source, gap_ms, packet->source_port_be) &&
		    is_ignored(all, source, packet))
			return 0;
	} else if (is_opening) {
		bpf_map_update_elem(&sources, &key, &first, BPF_ANY);
	}
	if (is_opening && (!source || source->count > CHECKS_MAX))
		all->clients[XG_MASKED(slot, XG_SERVICES - 1)]++;
	*(is_opening ? &all->has_opening : &all->has_other) = 1;
	name_source(&all->last_client, packet, CHECK_DURATION_MS);
	return 0;
}

/* Returns whether note_arrival() has nothing to do for a packet that opens no session. */
static __always_inline int has_noted_other_arrival(void)
{
	struct xg_arrivals *all = the_arrivals();

	return all && all->has_other;
}

/* Notes a packet from the router. The segments of local connections need not be noted. */
static __always_inline void note_arrival(const struct xg_packet *packet, __u32 slot, int is_opening)
{
	struct xg_arrivals *all = the_arrivals();

	if (all &&
	    (is_opening ? all->clients[XG_MASKED(slot, XG_SERVICES - 1)] < CLIENTS_ENOUGH :
			  !all->has_other) &&
	    !is_exempt(packet))
		examine_arrival(packet, slot, is_opening);
}

#endif
