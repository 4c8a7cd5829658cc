/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Marks the TCP connections whose socket is open on this host, so that their segments skip the
 * socket lookup. With many sockets, the cache misses of that lookup cost more than all other steps.
 *
 * The sockops program sets a mark when a connection opens, and clears it when the socket closes.
 * The XDP program sets a mark whenever a lookup finds the socket. A connection without a mark, for
 * example because others have filled its slot, only costs a lookup.
 *
 * A mark may be stale, because a close can be missed. So it is never trusted alone:
 *
 * - The session table must assign the session to this host. The agent repairs that table from the
 *   kernel's sockets, and another host's claim overrides the entry.
 * - If the table lacks the session, the mark counts only for MISSING_TICKS. That is the time that
 *   the agent needs to enter a new session. After it, a lookup claims the session.
 * - The segment's acknowledgement must be at most 256 KiB ahead of the previous one. For another
 *   host's connection with the same addresses and ports, the chance is 1 in 16,384, because each
 *   kernel derives its initial sequence numbers from its own secret (RFC 6528).
 *
 * A mark follows the acknowledgements that it passes, so a download needs no lookups. This adds no
 * risk: the stack resets a connection at the first segment that a stale mark passes by mistake.
 */
#ifndef XG_BPF_OPEN_SOCKETS_H
#define XG_BPF_OPEN_SOCKETS_H

#include "bpf/lib/session_maps.h"
#include "packet/decide.h"

/* How far a segment's acknowledgement number may be ahead of the one in the mark, in units of 64
 * KiB. */
#define ACK_UNITS_AHEAD 4
/* How long a mark is trusted while the table lacks its session, in ticks of 67 ms. This allows for
 * the agent, which adds new sessions to the table every 100 ms. */
#define MISSING_TICKS 4
#define NO_FORWARDER XG_HOST_UNOWNED
/* With a million connections, 2 % find their slot full. With one mark in a slot, 36 % would. */
#define MARKS_PER_SLOT 3

/* The mark of one open connection. It is one word, which a CPU loads and stores atomically. */
union open_mark {
	struct {
		/* The time in ticks when the connection was first marked or last claimed. */
		__u32 since : 8;
		__u32 tag : 24;		/* The upper bits of the session's keyed hash. */
		/* The upper 16 bits of the last acknowledgement number. */
		__u16 ack;
		/* The host that was last recorded as forwarding this session's strays, or
		 * NO_FORWARDER. */
		__u16 forwarder;
	};
	__u64 word;
};

/* The cached words of the sessions that hash to one slot. Most packets read either the accepted SYN
 * or the marks, so they share a cache line and one prefetch serves both. */
struct flow_slot {
	__u64 accepted_syn;	/* accepted_syns.h and closed_sockets.h describe this word. */
	__u64 open_marks[MARKS_PER_SLOT];
};

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);	/* The flag aligns the array to a page. */
	__uint(max_entries, XG_FLOW_SLOTS);
	__type(key, __u32);
	__type(value, struct flow_slot);
} flow_slots SEC(".maps");

static __always_inline struct flow_slot *flow_slot_of(__u64 hash)
{
	__u32 index = (__u32)hash & (XG_FLOW_SLOTS - 1);

	return bpf_map_lookup_elem(&flow_slots, &index);
}

static __always_inline struct flow_slot *prefetch_flow_slot(__u64 hash)
{
	struct flow_slot *slot = flow_slot_of(hash);

	prefetch(slot);
	return slot;
}

/* Looks up a session in the table, and returns its flow slot. The slot is fetched first, so that
 * the two cache misses overlap. */
static __always_inline struct flow_slot *find_flow(const struct xg_packet *packet, __u16 service,
						   struct found *found)
{
	struct xg_table_header *header;
	struct flow_slot *slot;
	__u64 hash, meta, key[3];

	if (packet->family == 4) {
		header = table_header(4);
		if (!header)
			return NULL;
		key[0] = key4_of(packet, service);
		found->hash = hash = xg_hash4(header->hash_key, key[0]);
		slot = prefetch_flow_slot(hash);
		meta = lookup4(header, hash, key[0], 0);
	} else {
		header = table_header(6);
		if (!header)
			return NULL;
		key6_of(packet, service, key);
		found->hash = hash = xg_hash6(header->hash_key, key);
		slot = prefetch_flow_slot(hash);
		meta = lookup6(header, hash, key, 0);
	}
	accept_if_valid(found, meta);
	return slot;
}

static __always_inline __u8 current_tick(void)
{
	return (__u8)(cached_coarse_ns() >> 26);
}

/* Returns where the slot has the mark of the session with this hash, and loads it. Returns NULL if
 * the session has no mark. */
static __always_inline volatile __u64 *find_mark(struct flow_slot *slot, __u64 hash,
						 union open_mark *mark)
{
	volatile __u64 *marks = slot->open_marks;

	for (int i = 0; i < MARKS_PER_SLOT; i++) {
		mark->word = marks[i];
		if (mark->word && mark->tag == hash >> 40)
			return &marks[i];
	}
	return NULL;
}

/* Returns the place for a new mark. In a full slot, that is always the last place, because the
 * verifier of Linux 6.1 refused a computed index. */
static __always_inline volatile __u64 *place_for_mark(struct flow_slot *slot)
{
	volatile __u64 *marks = slot->open_marks;

	for (int i = 0; i < MARKS_PER_SLOT - 1; i++)
		if (!marks[i])
			return &marks[i];
	return &marks[MARKS_PER_SLOT - 1];
}

/* Marks a session whose socket accepts `ack`. `is_missing` means that the table lacks the session.
 * Returns true if the session is still missing after MISSING_TICKS, so that the caller must claim
 * it. The timer then restarts. */
static __always_inline int mark_open(__u64 hash, __u32 ack, __u16 forwarder, int is_missing)
{
	struct flow_slot *slot = flow_slot_of(hash);
	__u8 now = current_tick();
	union open_mark mark;
	volatile __u64 *at;
	int is_overdue;

	if (!slot)
		return 0;
	at = find_mark(slot, hash, &mark);
	if (!at) {
		at = place_for_mark(slot);
		mark.since = now;
	}
	is_overdue = is_missing && (__u8)(now - mark.since) >= MISSING_TICKS;
	if (is_overdue)
		mark.since = now;
	mark.tag = hash >> 40;
	mark.ack = ack >> 16;
	mark.forwarder = forwarder;
	*at = mark.word;
	return is_overdue;
}

static __always_inline void mark_closed(__u64 hash)
{
	struct flow_slot *slot = flow_slot_of(hash);
	union open_mark mark;
	volatile __u64 *at = slot ? find_mark(slot, hash, &mark) : NULL;

	if (at)
		*at = 0;
}

/* Returns whether a segment continues a marked connection. If so, it advances the mark, and leaves
 * a copy in `mark`. */
static __always_inline int follow_mark(const struct xg_packet *packet, struct flow_slot *slot,
				       __u64 hash, union open_mark *mark)
{
	volatile __u64 *at;
	__u16 ahead;

	if (!slot || packet->protocol != XG_PROTO_TCP ||
	    (packet->tcp_flags & (XG_TCP_SYN | XG_TCP_RST | XG_TCP_ACK)) != XG_TCP_ACK)
		return 0;
	at = find_mark(slot, hash, mark);
	ahead = (packet->ack >> 16) - mark->ack;
	if (!at || ahead >= ACK_UNITS_AHEAD)
		return 0;
	if (ahead) {
		mark->ack += ahead;
		*at = mark->word;
	}
	return 1;
}

/* Returns whether a segment from the router may be passed without a socket lookup. `decision` is
 * the result of xg_decide(). */
static __always_inline int is_marked_open(const struct xg_packet *packet, struct flow_slot *slot,
					  __u64 hash, enum xg_decision decision)
{
	union open_mark mark;

	if (decision == XG_DECIDE_STRAY || !follow_mark(packet, slot, hash, &mark))
		return 0;
	return decision == XG_DECIDE_OWN || (__u8)(current_tick() - mark.since) < MISSING_TICKS;
}

/* Returns whether a stray from the host `forwarder` may be delivered without a socket lookup, and
 * without recording it again. */
static __always_inline int is_marked_stray(const struct xg_packet *packet, __u16 service,
					   __u16 forwarder, __u16 own_host)
{
	struct found found = {};
	struct flow_slot *slot = find_flow(packet, service, &found);
	union open_mark mark;

	return follow_mark(packet, slot, found.hash, &mark) && mark.forwarder == forwarder &&
	       found.meta && xg_meta_owner(found.meta) == own_host;
}

#endif
