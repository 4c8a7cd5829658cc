/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Implements the rules by which a miss is passed to the local stack, which resets the client.
 *
 * bpf/lib/lost_clients.h explains the rules, and owns the maps. The functions here take the time
 * and the maps' values as arguments, so that `explain` can run them on a copy of those values.
 * All times are CLOCK_MONOTONIC.
 */
#ifndef XG_RESET_RULES_H
#define XG_RESET_RULES_H

#include "packet/encapsulation.h"
#include "packet/map_layout.h"
#include "packet/packet_parse.h"
#include "packet/xg_types.h"

/* The time allowed for the owner's claim to arrive after a packet is flooded. The owner's agent
 * sends the claim at once, and the local agent reads it in its next iteration. */
#define XG_CLAIM_DELAY_NS 400000000ull
/* An older record is from an earlier failure, although the three bits that count a host's failures
 * may have wrapped to its value. The time is twice the longest RTO of Linux (TCP_RTO_MAX). */
#define XG_FAILURE_AGE_MAX_NS 240000000000ll
/* The longest pause between two floods for an unclaimed UDP client. */
#define XG_REFLOOD_MAX_MS 60000u
/* How long after a liveness probe the probing host's agent is assumed to handle this host's
 * retransmissions. The value is four probe intervals. */
#define XG_PROBED_NS 2000000000ull
/* If no agent runs, a retransmission that arrives this long after the first flood is passed to the
 * stack, which resets the client. The time is 45 % of the grace period. A client retransmits after
 * 0.2, 0.6, 1.4 and 3 s, so with the usual grace period of 3 s, its third retransmission is taken
 * as proof that no host serves it. */
#define XG_NO_AGENT_RESET_NS(cfg) ((cfg)->silence_s * 450000000ull)

/* The offset of the TCP header's data offset field. The flags and the window follow it. */
#define XG_TCP_WORDS_AT 12
/* A payload of up to this size is a keep-alive or a zero window probe, and does not count as
 * data. */
#define XG_PROBE_BYTES 1
/* The largest distance, in either direction, between a segment's sequence number and the recorded
 * one. The limit must cover a retransmission, which lags by as much as the client had in flight. It
 * is a constant, because there is no local socket to read the window from. A client that reuses its
 * port after a quarter of a second starts beyond this distance, because Linux increments initial
 * sequence numbers every 64 ns (net/core/secure_seq.c). */
#define XG_SEQ_DISTANCE_MAX (4u << 20)

/* The bits of an entry in the cache of accepted SYNs, which bpf/lib/accepted_syns.h explains. */
#define SYN_TAG 0xfffffffc00000000ull
#define SYN_PASS_FOR_RESET 0x0000000200000000ull
#define SYN_ESTABLISHED 0x0000000100000000ull
#define SYN_NAT (SYN_PASS_FOR_RESET | SYN_ESTABLISHED)

/* Converts a time to the timestamp of a SYN_PASS_FOR_RESET entry, whose unit is 1.07 s. */
#define PASSED_TIME(ns) ((__u16)((ns) >> 30))
#define PASSED_SEQ 0xffff0000u

/* The record of a flow's last event, which limits how often the flow is reported. */
struct event_dedup {
	__u32 tag;	/* The upper half of the flow's keyed hash. */
	__u32 at_ms;	/* The time of the last event. */
	__u32 packets;	/* The number of packets since that event. */
	/* The numbers of the flow's last miss, which the agent injects into the local stack
	 * (agent/dataplane/maps/lost_clients.py). The event has those of an earlier packet. */
	__u32 seq;
	__u32 ack;
};

/* The state of a client whose packets were flooded, because its session is lost or in no table. */
struct xg_lost_client {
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

/* The rule that applies to a packet of a lost session. */
enum xg_lost_rule {
	/* These packets are ordinary misses. */
	XG_LOST_POLICY_LAPSED,	/* The agent has stopped, so its reset policies do not apply. */
	XG_LOST_NEEDS_QUERY,	/* Only the agent's query can show whether the client is served. */
	/* This packet is dropped. */
	XG_LOST_RST,		/* The packet is a reset, which needs no reply. */
	/* These packets are flooded. */
	XG_LOST_FIRST,		/* It is the client's first packet since the owner failed. */
	XG_LOST_NO_DATA,	/* The client is reset only if it retransmits data. */
	XG_LOST_TOO_EARLY,	/* A claim or a reply may still arrive. */
	XG_LOST_GRACE_UNREACHABLE,	/* The grace period of an unreachable owner is running. */
	XG_LOST_GRACE,		/* The grace period of any other failed owner is running. */
	/* This packet is passed to the stack. */
	XG_LOST_EXPIRED,
};

/* Returns whether the segment carries data, SYN or FIN, which its receiver must acknowledge.
 * `header` points to the four bytes at XG_TCP_WORDS_AT. */
XG_INLINE int xg_has_data(const struct xg_packet *packet, const __u8 *header)
{
	__u32 headers = (__u32)packet->l4_offset - packet->l3_offset;

	return (packet->tcp_flags & (XG_TCP_SYN | XG_TCP_FIN)) ||
	       packet->ip_len > headers + (header[0] >> 4) * 4 + XG_PROBE_BYTES;
}

XG_INLINE int xg_is_same_session(const struct xg_packet *packet, __u32 last_seq)
{
	return packet->seq - last_seq + XG_SEQ_DISTANCE_MAX <= 2 * XG_SEQ_DISTANCE_MAX;
}

/* Returns whether the tunnel's format carries the XG_MARK_* flags. */
XG_INLINE int xg_has_marks(const struct xg_config *cfg)
{
	return cfg->encapsulation == XG_GUE || cfg->encapsulation == XG_GENEVE;
}

/* Returns whether the agent's reset policies still apply. After the agent's last heartbeat, they
 * stay in force for the heartbeat limit plus the grace period, which is as long as other hosts
 * would wait for this agent. So the policies do not lapse just because the agent is busy with many
 * lost clients. */
XG_INLINE int xg_agent_recently_alive(const struct xg_config *cfg, __u64 now)
{
	return (__s64)(now - cfg->heartbeat_ns) <
	       (__s64)(XG_HEARTBEAT_LIMIT_NS + cfg->silence_s * 1000000000ull);
}

/* Returns whether another host's agent handles this host's retransmissions. That needs a recent
 * probe, and a tunnel format that can carry the mark. */
XG_INLINE int xg_has_remote_agent(const struct xg_config *cfg, __u64 probed_ns, __u64 now)
{
	return xg_has_marks(cfg) && probed_ns && now - probed_ns < XG_PROBED_NS;
}

/* ---- sessions of a failed host; `flags` are that host's XG_OWNER_* flags ---- */

/* Returns the enum xg_reset_cause for the clients of a failed host. */
XG_INLINE int xg_failure_cause(__u16 flags)
{
	if (flags & XG_OWNER_UNREACHABLE)
		return XG_RESET_OWNER_UNREACHABLE;
	return flags & XG_OWNER_ACTIVE ? XG_RESET_OWNER_RESTARTED : XG_RESET_OWNER_DOWN;
}

/* Returns whether `client`, which may be NULL, was recorded during this failure of `owner`. */
XG_INLINE int xg_is_same_failure(const struct xg_lost_client *client, __u16 owner, __u16 flags,
				 __u64 now)
{
	return client && client->owner == owner && client->loss == (flags & XG_OWNER_LOSS) &&
	       (__s64)(now - client->flooded_ns) < XG_FAILURE_AGE_MAX_NS;
}

/* Tracks the data that the client of a lost session sends. New data restarts the client's timeout,
 * because it shows that some host serves the client. A segment without data would not show that. */
XG_INLINE void xg_track_data(struct xg_lost_client *client, const struct xg_packet *packet,
			     __u64 now)
{
	__s32 ahead = (__s32)(packet->seq - client->seq);

	if (client->has_data && ahead <= 0)
		return;
	if (ahead >= 0)
		client->flooded_ns = now;
	client->seq = packet->seq;
	client->has_data = 1;
	client->is_retransmitted = 0;
}

/* Returns the enum xg_lost_rule for a packet of a lost session, and records the packet's data in
 * `client`. `client` is NULL if there is no record, and `data` is the result of xg_has_data(). */
XG_INLINE int xg_lost_rule_of(const struct xg_config *cfg, const struct xg_packet *packet, int data,
			      struct xg_lost_client *client, __u16 owner, __u16 flags, __u64 now)
{
	const int policy = flags & XG_OWNER_RESET_ON_RETRANSMIT;
	const int needs_retransmit = policy == XG_OWNER_RESET_ON_RETRANSMIT;
	__s64 timeout_ns = XG_CLAIM_DELAY_NS;

	if (!xg_agent_recently_alive(cfg, now))
		return XG_LOST_POLICY_LAPSED;
	/* UDP has no sequence numbers that could show a retransmission. */
	if (needs_retransmit && packet->protocol == XG_PROTO_UDP)
		return XG_LOST_NEEDS_QUERY;
	if (packet->tcp_flags & XG_TCP_RST)
		return XG_LOST_RST;
	if (!xg_is_same_failure(client, owner, flags, now) ||
	    !xg_is_same_session(packet, client->seq))
		return XG_LOST_FIRST;
	if (data && client->has_data && packet->seq == client->seq)
		client->is_retransmitted = 1;
	else if (data && policy != XG_OWNER_RESET)
		xg_track_data(client, packet, now);
	/* A pure ACK does not show whether its client is served. If the owner is unreachable, the
	 * agent queries it for how much of the client's data has arrived there. */
	if (needs_retransmit && !data)
		return flags & XG_OWNER_UNREACHABLE ? XG_LOST_NEEDS_QUERY : XG_LOST_NO_DATA;
	if (policy == XG_OWNER_GRACE && (flags & XG_OWNER_UNREACHABLE))
		return XG_LOST_GRACE_UNREACHABLE;
	/* Wait for only half the grace period. The client doubles its timeout each time, so its
	 * next retransmission arrives at about the end of the period. */
	if (needs_retransmit)
		timeout_ns = cfg->silence_s * 500000000ll;
	/* Measure the wait up to the agent's last heartbeat and not up to now, because a claim that
	 * arrived after that heartbeat may not be in the table yet. */
	if ((__s64)(cfg->heartbeat_ns - client->flooded_ns) < timeout_ns)
		return XG_LOST_TOO_EARLY;
	return policy == XG_OWNER_GRACE ? XG_LOST_GRACE : XG_LOST_EXPIRED;
}

/* ---- ordinary misses ---- */

/* Returns the enum xg_reset_cause for which a TCP segment with data is passed to the stack, or 0 if
 * it is flooded. The tables have every session that opened before `complete_ns`. `has_agent` is set
 * if this host's agent or another host's agent can query the hosts for the session. */
XG_INLINE int xg_miss_cause(const struct xg_config *cfg, const struct xg_packet *packet,
			    const struct xg_lost_client *client, __u64 complete_ns, int has_agent,
			    __u64 now)
{
	if (client->owner != XG_HOST_UNOWNED || client->seq != packet->seq ||
	    (packet->tcp_flags & XG_TCP_RST))
		return 0;
	if (client->flooded_ns <= complete_ns)
		return XG_RESET_UNCLAIMED;
	if (has_agent || now - client->flooded_ns < XG_NO_AGENT_RESET_NS(cfg))
		return 0;
	return XG_RESET_NO_AGENT;
}

/* Returns whether a UDP client's datagrams have been flooded for so long that an owner would have
 * claimed the session. After that, the result is false for one datagram at doubling intervals. A
 * flooded datagram does not reach the local server, so the next one always does. */
XG_INLINE int xg_is_unclaimed(struct xg_lost_client *client, __u64 now)
{
	__u64 age_ms, pause_ms;

	if (now - client->flooded_ns < XG_CLAIM_DELAY_NS)
		return 0;
	age_ms = (now - client->flooded_ns) / 1000000;
	pause_ms = age_ms < XG_REFLOOD_MAX_MS ? age_ms : XG_REFLOOD_MAX_MS;
	if (!client->flood_at_ms)	/* It is made odd, because 0 stands for no time. */
		client->flood_at_ms = (__u32)(age_ms + pause_ms - 1) | 1;
	/* The time wraps, so a flood that seems far ahead is weeks overdue. The factor leaves room
	 * for another CPU that has read the clock later. */
	if (client->flood_at_ms - (__u32)age_ms - 1 < 2 * XG_REFLOOD_MAX_MS)
		return 1;
	client->flood_at_ms = 0;
	return 0;
}

#endif
