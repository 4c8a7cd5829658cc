/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Decides when the local stack may reset a client because no host has the client's session.
 *
 * When a host dies, leaves or becomes unreachable, its sessions stay in the table as lost sessions.
 * The agent sets one reset policy for all clients of that host. It sends no socket query for the
 * individual clients, however many there are.
 *
 * A client may have reused its port for a session with a live host, which the table does not show
 * yet. So a lost session's packets are first flooded, for as long as the live host's claim could
 * take to arrive. Until the failed host's grace period ends, they are flooded only at a low rate,
 * and otherwise dropped. After that the local stack resets the client. The stack can only do that
 * in reply to another packet, so the agent prompts the client (agent/reset/follow_ups.py).
 *
 * Sometimes the loss is unconfirmed. No claims arrive from a host whose agent is down, and an
 * unreachable host may still receive floods and serve its clients. In these cases only a client
 * that retransmits its data is reset, because a retransmission shows that no host serves it.
 *
 * A session that is in no table is flooded too, and the agent queries all hosts for it. If there
 * are too many such sessions to query, the agent instead publishes a time such that the tables have
 * every session that opened before it. A client that was first flooded before that time has no
 * owner, so the local stack resets it when it retransmits. If no agent is left to query the hosts,
 * the XDP program waits for nearly half the grace period. Then it passes a retransmission to the
 * stack, which resets the client as it would without this program.
 *
 * Both the heartbeat and that time vouch for the table: the agent stores the claims first, and the
 * timestamp after them, with release order. This program reads in the opposite order, since it
 * looks up the session first. A claim and a newer timestamp may both arrive in between, on any CPU.
 * So before a reset, and only then, is_still_current() repeats the lookup after the timestamp's
 * load. If the result has changed, the packet is flooded once more.
 *
 * A UDP datagram that is in no table is flooded only until a claim would have arrived. After that
 * the local server receives the client's datagrams, because it may have a connection that no map
 * has recorded. The floods may also have been lost, so one datagram is flooded now and then.
 *
 * The rules themselves are in packet/reset_rules.h, which `explain` uses too.
 */
#ifndef XG_BPF_LOST_CLIENTS_H
#define XG_BPF_LOST_CLIENTS_H

#include "bpf/lib/rate_limits.h"
#include "bpf/lib/stray_tracking.h"
#include "bpf/lib/retransmits.h"

/* The most clients of lost or unknown sessions that are tracked at once. This is enough for a
 * failed host that had up to this many connections. */
#define XG_LOST 131072
/* A client that retransmits within this time has a short RTO, and will soon retransmit again. */
#define SHORT_RTO_NS 1000000000ull

/* This is an exact hash map, not a cache in which flows overwrite each other. If two colliding
 * clients retransmitted alternately, neither of them would ever be reset. */
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, XG_LOST);
	__type(key, __u64);	/* keyed hash of the session */
	__type(value, struct xg_lost_client);
} lost_clients SEC(".maps");

/* A timestamp that the agent publishes: the session tables contain every session that opened before
 * it (gossip/reset/completeness.py). */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, __u64);
} complete_as_of SEC(".maps");

enum lost {
	/* Flood the packet, because a live host may have a newer session of this client. */
	LOST_FLOOD = 0,
	/* Drop the packet, so that the client keeps waiting. */
	LOST_HOLD,
	LOST_RESET,	/* Pass the packet to the local stack, which resets the client. */
	LOST_MISS,	/* Treat the packet as an ordinary miss, which the agent resolves. */
	LOST_RATE_LIMITED,
};

static __always_inline void count_waiting(__u16 host, int difference)
{
	struct xg_owner_state *owner = owner_state(host);

	if (owner)
		__sync_fetch_and_add(&owner->waiting, difference);
}

/* Returns whether the packet is UDP, or a TCP segment without data. Such a packet is never
 * retransmitted, so it cannot show whether its client is served. The function is global so that the
 * verifier checks it once. */
__noinline int lacks_data(struct xdp_md *ctx, const struct xg_packet *packet)
{
	__u8 header[4];

	return !packet || packet->protocol != XG_PROTO_TCP ||
	       bpf_xdp_load_bytes(ctx, packet->l4_offset + XG_TCP_WORDS_AT, header,
				  sizeof(header)) || !xg_has_data(packet, header);
}

/* Records that the client's segment is passed to the local stack, which resets the client. The
 * function is not inlined, so that its event takes no stack during is_still_current(). */
static __noinline void pass_for_reset(struct xg_lost_client *client, const struct xg_packet *packet,
				      const struct found *found, __u16 slot, __u32 cause)
{
	struct xg_event event = { .kind = XG_EVENT_RESET, .reset_cause = cause };

	if (client->is_reset)
		return;
	client->is_reset = 1;
	client->is_done =
		client->is_retransmitted && monotonic_ns() - client->flooded_ns < SHORT_RTO_NS;
	fill_anomaly(packet, slot, &event);
	event.host = found->lost ? found->owner :
		     found->meta ? xg_meta_owner(found->meta) :
				   XG_HOST_UNOWNED;
	event.at_ns = tai_ns();
	record_anomaly(&event);
	if (client->owner != XG_HOST_UNOWNED)
		count_waiting(client->owner, -1);
}

/* Returns whether to pass a segment to the stack, so that the stack resets the client. The
 * segment's session is in no table. */
__noinline int should_reset(struct xdp_md *ctx, const struct xg_packet *packet,
			    const struct found *found, __u32 slot)
{
	__u64 hash = found ? found->hash : 0;
	struct xg_lost_client *client = bpf_map_lookup_elem(&lost_clients, &hash);
	struct xg_config *cfg = the_config();
	__u32 zero = 0;
	__u64 *complete_ns = bpf_map_lookup_elem(&complete_as_of, &zero);
	__u64 now;
	int cause;

	if (!cfg || !complete_ns || !packet || !found || !client)
		return 0;
	now = monotonic_ns();
	cause = xg_miss_cause(cfg, packet, client, *complete_ns,
			      xg_agent_recently_alive(cfg, now) || has_remote_agent(cfg), now);
	if (!cause || lacks_data(ctx, packet) || !is_still_current(packet, found, slot))
		return 0;
	pass_for_reset(client, packet, found, slot, cause);
	return 1;
}

/* Records when a data segment was first flooded, for a session that is in no table. */
static __always_inline void record_miss(struct xdp_md *ctx, const struct xg_packet *packet,
					__u64 hash)
{
	struct xg_lost_client *client, miss = { .owner = XG_HOST_UNOWNED };

	if (lacks_data(ctx, packet))
		return;
	client = bpf_map_lookup_elem(&lost_clients, &hash);
	if (client && client->owner == XG_HOST_UNOWNED && client->seq == packet->seq) {
		client->is_retransmitted = 1;
		return;
	}
	miss.flooded_ns = monotonic_ns();
	miss.seq = packet->seq;
	bpf_map_update_elem(&lost_clients, &hash, &miss, BPF_ANY);
}

/* Records a UDP client's first miss, and returns xg_is_unclaimed() for its later ones. The function
 * is global so that the verifier checks it once. */
__noinline int is_unclaimed(__u64 hash)
{
	struct xg_lost_client *client = bpf_map_lookup_elem(&lost_clients, &hash);
	struct xg_lost_client first = {
		.flooded_ns = monotonic_ns(), .owner = XG_HOST_UNOWNED,
	};

	if (!client || client->owner != XG_HOST_UNOWNED) {
		bpf_map_update_elem(&lost_clients, &hash, &first, BPF_ANY);
		return 0;
	}
	return xg_is_unclaimed(client, first.flooded_ns);
}

/* Forgets the client's miss, because another host has confirmed that it has the session. The next
 * miss starts a new wait for that host's claim. */
static __always_inline void forget_miss(__u64 hash)
{
	bpf_map_delete_elem(&lost_clients, &hash);
}

/* Records that the first packet of a lost session is being flooded. */
static __always_inline void record_first_flood(const struct xg_packet *packet,
					       const struct found *found, __u16 slot, int data)
{
	struct xg_lost_client first = {
		.flooded_ns = monotonic_ns(), .seq = packet->seq, .owner = found->owner,
		.loss = found->lost & XG_OWNER_LOSS, .has_data = data,
	};
	__u64 hash = found->hash;

	bpf_map_update_elem(&lost_clients, &hash, &first, BPF_ANY);
	if (packet->protocol == XG_PROTO_TCP)
		notify_agent(packet, XG_EVENT_LOST_CLIENT, slot, found->owner, 0);
}

/* Returns the action (enum lost) for a packet of a lost session. The function is global so that the
 * verifier checks it once. */
__noinline int classify_lost_client(struct xdp_md *ctx, const struct xg_packet *packet,
				    const struct found *found, __u32 slot)
{
	struct xg_lost_client *client;
	struct xg_config *cfg = the_config();
	int rule, data, lacked_data, is_counted;
	__u64 hash;

	if (!cfg || !packet || !found)
		return LOST_MISS;
	hash = found->hash;
	data = !lacks_data(ctx, packet);
	client = bpf_map_lookup_elem(&lost_clients, &hash);
	lacked_data = client && !client->has_data;
	rule = xg_lost_rule_of(cfg, packet, data, client, found->owner, found->lost,
			       monotonic_ns());
	if (rule == XG_LOST_POLICY_LAPSED || rule == XG_LOST_NEEDS_QUERY)
		return LOST_MISS;
	if (rule == XG_LOST_RST)
		return LOST_HOLD;
	if (rule == XG_LOST_FIRST || !client) {
		is_counted =
			xg_is_same_failure(client, found->owner, found->lost, monotonic_ns()) &&
			!client->is_reset;
		if (!rate_limit_allows(cfg, XG_LIMIT_SEEN))
			return LOST_RATE_LIMITED;
		record_first_flood(packet, found, slot, data);
		count_waiting(found->owner, !is_counted);
		return LOST_FLOOD;
	}
	/* The agent needs the first data segment's sequence number to trigger a retransmission. */
	if (lacked_data && client->has_data)
		notify_agent(packet, XG_EVENT_LOST_CLIENT, slot, found->owner, 0);
	/* The owner may be back before its gossip arrives. But most failed hosts stay away, so
	 * these floods must not use up the rate limit for live clients. */
	if (rule == XG_LOST_GRACE)
		return rate_limit_allows(cfg, XG_LIMIT_NEW) ? LOST_FLOOD : LOST_HOLD;
	if (rule != XG_LOST_EXPIRED || !is_still_current(packet, found, slot))
		return rate_limit_allows(cfg, XG_LIMIT_SEEN) ? LOST_FLOOD : LOST_RATE_LIMITED;
	pass_for_reset(client, packet, found, slot, xg_failure_cause(found->lost));
	return LOST_RESET;
}

#endif
