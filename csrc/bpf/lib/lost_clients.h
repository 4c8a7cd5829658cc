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
 */
#ifndef XG_BPF_LOST_CLIENTS_H
#define XG_BPF_LOST_CLIENTS_H

#include "bpf/lib/stray_tracking.h"
#include "bpf/lib/retransmits.h"

/* The most clients of lost or unknown sessions that are tracked at once. This is enough for a
 * failed host that had up to this many connections. */
#define XG_LOST 131072
/* The time allowed for the owner's claim to arrive after a packet is flooded. The owner's agent
 * sends the claim at once, and the local agent reads it in its next iteration. */
#define CLAIM_DELAY_NS 400000000ull
/* A client that retransmits within this time has a short RTO, and will soon retransmit again. */
#define SHORT_RTO_NS 1000000000ull
#define REFLOOD_MAX_MS 60000u	/* The longest pause between two floods for an unclaimed client. */

struct lost_client {
	__u64 flooded_ns;	/* The time when `seq` was first flooded. */
	union {
		__u32 seq;
		/* For UDP: when to flood again, counted from `flooded_ns`. It is 0 until a
		 * datagram has been passed since the last flood. */
		__u32 flood_at_ms;
	};
	__u16 owner;	/* The failed host, or XG_HOST_UNOWNED. */
	__u8 loss;	/* The owner's XG_OWNER_LOSS bits, which identify the failure. */
	/* The client was reset while its RTO was short. If the reset is lost, the client soon
	 * retransmits by itself, so the agent need not follow up. */
	__u8 is_done : 1;
	__u8 is_reset : 1;	/* A segment was passed to the local stack. */
	__u8 has_data : 1;	/* `seq` belongs to a segment with data. */
	__u8 is_retransmitted : 1;	/* The client has retransmitted that data. */
	__u8 reserved : 4;
};

/* This is an exact hash map, not a cache in which flows overwrite each other. If two colliding
 * clients retransmitted alternately, neither of them would ever be reset. */
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, XG_LOST);
	__type(key, __u64);	/* keyed hash of the session */
	__type(value, struct lost_client);
} lost_clients SEC(".maps");

/* A timestamp that the agent publishes: the session tables contain every session that opened before
 * it (gossip/reset/completeness.py). */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, __u64);
} complete_as_of SEC(".maps");

/* If no agent runs, a retransmission that arrives this long after the first flood is passed to the
 * stack, which resets the client. The time is 45 % of the grace period. A client retransmits after
 * 0.2, 0.6, 1.4 and 3 s, so with the usual grace period of 3 s, its third retransmission is taken
 * as proof that no host serves it. */
#define NO_AGENT_RESET_NS(cfg) ((cfg)->silence_s * 450000000ull)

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

/* Returns whether the agent's reset policies still apply. After the agent's last heartbeat, they
 * stay in force for the heartbeat limit plus the grace period, which is as long as other hosts
 * would wait for this agent. So the policies do not lapse just because the agent is busy with many
 * lost clients. */
static __always_inline int agent_recently_alive(const struct xg_config *cfg)
{
	return (__s64)(bpf_ktime_get_ns() - cfg->heartbeat_ns) <
	       (__s64)(HEARTBEAT_LIMIT_NS + cfg->silence_s * 1000000000ull);
}

/* Returns whether the packet is UDP, or a TCP segment without data. Such a packet is never
 * retransmitted, so it cannot show whether its client is served. The function is global so that the
 * verifier checks it once. */
__noinline int lacks_data(struct xdp_md *ctx, const struct xg_packet *packet)
{
	__u8 header[4];

	return !packet || packet->protocol != XG_PROTO_TCP ||
	       bpf_xdp_load_bytes(ctx, packet->l4_offset + XG_TCP_WORDS_AT, header,
				  sizeof(header)) || !has_data(packet, header);
}

/* Records that the client's segment is passed to the local stack, which resets the client. The
 * function is not inlined, so that its event takes no stack during is_still_current(). */
static __noinline void pass_for_reset(struct lost_client *client, const struct xg_packet *packet,
				      __u16 slot)
{
	struct xg_event event = { .kind = XG_EVENT_RESET };

	if (client->is_reset)
		return;
	client->is_reset = 1;
	client->is_done =
		client->is_retransmitted && bpf_ktime_get_ns() - client->flooded_ns < SHORT_RTO_NS;
	fill_anomaly(packet, slot, &event);
	event.at_ns = bpf_ktime_get_tai_ns();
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
	struct lost_client *client = bpf_map_lookup_elem(&lost_clients, &hash);
	struct xg_config *cfg = the_config();
	__u32 zero = 0;
	__u64 *complete_ns = bpf_map_lookup_elem(&complete_as_of, &zero);

	if (!cfg || !complete_ns || !packet || !client || client->owner != XG_HOST_UNOWNED ||
	    client->seq != packet->seq || (packet->tcp_flags & XG_TCP_RST))
		return 0;
	if (client->flooded_ns > *complete_ns &&
	    (agent_recently_alive(cfg) || has_remote_agent(cfg) ||
	     bpf_ktime_get_ns() - client->flooded_ns < NO_AGENT_RESET_NS(cfg)))
		return 0;
	if (lacks_data(ctx, packet) || !is_still_current(packet, found, slot))
		return 0;
	pass_for_reset(client, packet, slot);
	return 1;
}

/* Records when a data segment was first flooded, for a session that is in no table. */
static __always_inline void record_miss(struct xdp_md *ctx, const struct xg_packet *packet,
					__u64 hash)
{
	struct lost_client *client, miss = { .owner = XG_HOST_UNOWNED };

	if (lacks_data(ctx, packet))
		return;
	client = bpf_map_lookup_elem(&lost_clients, &hash);
	if (client && client->owner == XG_HOST_UNOWNED && client->seq == packet->seq) {
		client->is_retransmitted = 1;
		return;
	}
	miss.flooded_ns = bpf_ktime_get_ns();
	miss.seq = packet->seq;
	bpf_map_update_elem(&lost_clients, &hash, &miss, BPF_ANY);
}

/* Returns whether a UDP client's datagrams have been flooded for so long that an owner would have
 * claimed the session. After that, the result is false for one datagram at doubling intervals. A
 * flooded datagram does not reach the local server, so the next one always does. The function is
 * global so that the verifier checks it once. */
__noinline int is_unclaimed(__u64 hash)
{
	struct lost_client *client = bpf_map_lookup_elem(&lost_clients, &hash);
	struct lost_client first = { .flooded_ns = bpf_ktime_get_ns(), .owner = XG_HOST_UNOWNED };
	__u32 age_ms;

	if (!client || client->owner != XG_HOST_UNOWNED) {
		bpf_map_update_elem(&lost_clients, &hash, &first, BPF_ANY);
		return 0;
	}
	if (first.flooded_ns - client->flooded_ns < CLAIM_DELAY_NS)
		return 0;
	age_ms = (first.flooded_ns - client->flooded_ns) / 1000000;
	if (!client->flood_at_ms)
		client->flood_at_ms = age_ms + (age_ms < REFLOOD_MAX_MS ? age_ms : REFLOOD_MAX_MS);
	if ((__s32)(age_ms - client->flood_at_ms) < 0)
		return 1;
	client->flood_at_ms = 0;
	return 0;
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
	struct lost_client first = {
		.flooded_ns = bpf_ktime_get_ns(), .seq = packet->seq, .owner = found->owner,
		.loss = found->lost & XG_OWNER_LOSS, .has_data = data,
	};
	__u64 hash = found->hash;

	bpf_map_update_elem(&lost_clients, &hash, &first, BPF_ANY);
	if (packet->protocol == XG_PROTO_TCP)
		notify_agent(packet, XG_EVENT_LOST_CLIENT, slot, found->owner, 0);
}

/* Tracks the data that the client of a lost session sends. New data restarts the client's timeout,
 * because it shows that some host serves the client. A segment without data would not show that.
 * The agent is notified of the first data segment, because the agent needs its sequence number to
 * trigger a retransmission. */
static __always_inline void track_data(struct lost_client *client, const struct xg_packet *packet,
				       __u16 slot)
{
	__s32 ahead = (__s32)(packet->seq - client->seq);

	if (client->has_data && ahead <= 0)
		return;
	if (ahead >= 0)
		client->flooded_ns = bpf_ktime_get_ns();
	if (!client->has_data)
		notify_agent(packet, XG_EVENT_LOST_CLIENT, slot, client->owner, 0);
	client->seq = packet->seq;
	client->has_data = 1;
	client->is_retransmitted = 0;
}

/* Returns the action (enum lost) for a packet of a lost session. The function is global so that the
 * verifier checks it once. */
__noinline int classify_lost_client(struct xdp_md *ctx, const struct xg_packet *packet,
				    const struct found *found, __u32 slot)
{
	struct lost_client *client;
	struct xg_config *cfg = the_config();
	__s64 timeout_ns = CLAIM_DELAY_NS;
	int policy, loss, needs_retransmit, data, is_conclusive, is_counted;
	__u16 owner, flags;
	__u64 hash;

	if (!cfg || !packet || !found || !agent_recently_alive(cfg))
		return LOST_MISS;
	hash = found->hash;
	owner = found->owner;
	flags = found->lost;
	policy = flags & XG_OWNER_RESET_ON_RETRANSMIT;
	loss = flags & XG_OWNER_LOSS;
	needs_retransmit = policy == XG_OWNER_RESET_ON_RETRANSMIT;
	/* UDP has no sequence numbers that could show a retransmission. */
	if (needs_retransmit && packet->protocol == XG_PROTO_UDP)
		return LOST_MISS;
	/* Wait for only half the grace period. The client doubles its timeout each time, so its
	 * next retransmission arrives at about the end of the period. */
	if (needs_retransmit)
		timeout_ns = cfg->silence_s * 500000000ll;
	if (packet->tcp_flags & XG_TCP_RST)	/* A reset needs no reply. */
		return LOST_HOLD;
	data = !lacks_data(ctx, packet);
	client = bpf_map_lookup_elem(&lost_clients, &hash);
	is_counted = client && client->owner == owner && client->loss == loss;
	if (!is_counted || !is_same_session(packet, client->seq)) {
		is_counted = is_counted && !client->is_reset;
		if (!rate_limit_allows(cfg, XG_LIMIT_SEEN))
			return LOST_RATE_LIMITED;
		record_first_flood(packet, found, slot, data);
		count_waiting(owner, !is_counted);
		return LOST_FLOOD;
	}
	/* A pure ACK does not show whether its client is served. */
	is_conclusive = !needs_retransmit || data;
	if (data && client->has_data && packet->seq == client->seq)
		client->is_retransmitted = 1;
	else if (data && policy != XG_OWNER_RESET)
		track_data(client, packet, slot);
	/* Treat the packet as a miss, so that the agent queries the unreachable owner for how much
	 * of the client's data has arrived there. */
	if (!is_conclusive && (flags & XG_OWNER_UNREACHABLE))
		return LOST_MISS;
	/* Measure the wait up to the agent's last heartbeat and not up to now, because a claim that
	 * arrived after that heartbeat may not be in the table yet. */
	if ((__s64)(cfg->heartbeat_ns - client->flooded_ns) < timeout_ns || !is_conclusive ||
	    (policy == XG_OWNER_GRACE && (flags & XG_OWNER_UNREACHABLE)) ||
	    (policy != XG_OWNER_GRACE && !is_still_current(packet, found, slot)))
		return rate_limit_allows(cfg, XG_LIMIT_SEEN) ? LOST_FLOOD : LOST_RATE_LIMITED;
	/* The owner may be back before its agent is heard. But most failed hosts stay away, so
	 * these floods must not use up the rate limit for live clients. */
	if (policy == XG_OWNER_GRACE)
		return rate_limit_allows(cfg, XG_LIMIT_NEW) ? LOST_FLOOD : LOST_HOLD;
	pass_for_reset(client, packet, slot);
	return LOST_RESET;
}

#endif
