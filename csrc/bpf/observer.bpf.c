/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Implements the BPF programs that run on the router of a test POP.
 *
 * `observe` checks the hosts' replies, and `clear_hash` clears the hash of each packet. A veth
 * receives the frames that its peer sends with XDP_TX only if it has an XDP program itself, and
 * `observe` serves that purpose too. `observe` always returns XDP_PASS, and it ignores encapsulated
 * packets, which are UDP. `observe_and_filter` also stands for a client's firewall.
 */
#include <linux/bpf.h>
#include <linux/pkt_cls.h>
#include <bpf/bpf_helpers.h>

#include "packet/too_big.h"

/* The most flows of one test POP. Each connection needs one entry, so a test of short connections
 * needs thousands. Entries are never evicted, and `flows_full` counts the flows that do not fit. */
#define FLOWS_MAX 262144
/* The most pairs of VIP and port that a test POP may serve. */
#define SERVICES_MAX 64

struct service_key {
	__u32 vip_be[4];	/* An IPv4 address is v4-mapped. */
	__u32 port_be;
};

struct flow_key {
	__u32 client_be[4];
	__u32 vip_be[4];
	__u16 client_port_be;
	__u16 port_be;
};

/* The state of one connection. Each MAC address is padded with two zero bytes, and is 0 until the
 * corresponding packet has been observed. */
struct flow {
	__u64 owner;	/* The source MAC of the first packet that is neither SYN nor RST. */
	/* The source MACs of the SYN-ACKs. Two hosts may correctly reply to a retransmitted SYN. */
	__u64 syn_acks[2];
	__u32 initial_seqs[2];	/* The initial sequence numbers of these SYN-ACKs. */
	__u64 ended;		/* The owner has sent its FIN. */
	/* A bit for each host that has closed an earlier connection with these ports. */
	__u64 time_waits;
};

struct counters {
	__u64 packets;		/* TCP packets from a service, including RST and SYN-ACK. */
	__u64 syn_acks;
	__u64 resets;
	__u64 misdelivered;	/* Packets of a live flow from a host that is not its owner. */
	__u64 orphans_answered;	/* Packets from another host after the owner was killed. */
	__u64 late_resets;	/* Resets from any host after the owner's FIN. */
	__u64 flows_full;	/* Flows that were not tracked because the map was full. */
};

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, SERVICES_MAX);
	__type(key, struct service_key);
	__type(value, __u32);
} services SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, FLOWS_MAX);
	__type(key, struct flow_key);
	__type(value, struct flow);
} flows SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct counters);
} counters SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, SERVICES_MAX);
	__type(key, __u64);	/* The MAC address of a host that was killed. */
	__type(value, __u32);
} dead SEC(".maps");

struct reply {
	struct flow_key key;
	__u64 mac;
	__u32 seq;
	__u8 flags;
};

static __always_inline int parse(struct xdp_md *ctx, struct reply *reply)
{
	void *data = (void *)(long)ctx->data, *end = (void *)(long)ctx->data_end;
	const struct xg_eth *eth = data;
	struct xg_packet packet = {};

	if (xg_parse_frame(data, end, &packet) != XG_PARSE_OK || packet.protocol != XG_PROTO_TCP)
		return -1;
	/* Ignore tickle ACKs, because they are not replies. A tickle's sequence and ACK numbers are
	 * 0 or 2^31. */
	if (packet.tcp_flags == XG_TCP_ACK && !(packet.seq << 1) && !(packet.ack << 1))
		return -1;
	__builtin_memcpy(reply->key.vip_be, packet.source_be, sizeof(packet.source_be));
	__builtin_memcpy(reply->key.client_be, packet.destination_be,
			 sizeof(packet.destination_be));
	reply->key.port_be = packet.source_port_be;
	reply->key.client_port_be = packet.destination_port_be;
	__builtin_memcpy(&reply->mac, eth->source, sizeof(eth->source));
	reply->seq = packet.seq;
	reply->flags = packet.tcp_flags;
	return 0;
}

static __always_inline int is_service(const struct reply *reply)
{
	struct service_key key = { .port_be = reply->key.port_be };

	__builtin_memcpy(key.vip_be, reply->key.vip_be, sizeof(key.vip_be));
	return bpf_map_lookup_elem(&services, &key) != NULL;
}

/* Returns whether a SYN-ACK is a retransmission. A host that received a duplicate SYN retransmits
 * its SYN-ACK for a minute, whatever happened to the connection. */
static __always_inline int is_retransmit(const struct flow *flow, const struct reply *reply)
{
	return (flow->syn_acks[0] == reply->mac && flow->initial_seqs[0] == reply->seq) ||
	       (flow->syn_acks[1] == reply->mac && flow->initial_seqs[1] == reply->seq);
}

/* The MAC addresses of a box's hosts differ only in their last byte, which counts them. */
static __always_inline __u64 bit_of(__u64 mac)
{
	return 1ull << (((const __u8 *)&mac)[5] & 63);
}

/* Starts a flow for a SYN-ACK. The new connection may reuse the client's port. */
static __always_inline void begin_flow(const struct reply *reply, struct counters *count)
{
	struct flow *existing = bpf_map_lookup_elem(&flows, &reply->key);
	struct flow fresh = { .syn_acks = { reply->mac, 0 }, .initial_seqs = { reply->seq, 0 } };

	count->syn_acks++;
	if (existing && is_retransmit(existing, reply))
		return;
	if (existing)
		fresh.time_waits =
			existing->time_waits | (existing->ended ? bit_of(existing->owner) : 0);
	if (existing && existing->syn_acks[0] && !existing->owner) {
		fresh.syn_acks[1] = existing->syn_acks[0];
		fresh.initial_seqs[1] = existing->initial_seqs[0];
	}
	if (bpf_map_update_elem(&flows, &reply->key, &fresh, BPF_ANY))
		count->flows_full++;
}

static __always_inline void continue_flow(const struct reply *reply, struct counters *count)
{
	struct flow *flow = bpf_map_lookup_elem(&flows, &reply->key);

	if (!flow)	/* The flow's start was not observed, so its owner is unknown. */
		return;
	if (flow->owner) {
		/* Any host may reset the client after the session has closed or its owner has
		 * died. */
		if (flow->ended && reply->flags & XG_TCP_RST) {
			count->late_resets++;
			return;
		}
		if (flow->owner == reply->mac) {
			flow->ended |= reply->flags & XG_TCP_FIN;
			return;
		}
		/* In place of that late reset, a socket in TIME_WAIT sends an ACK (RFC 9293,
		 * section 3.10.7.4). */
		if (flow->ended && reply->flags == XG_TCP_ACK &&
		    flow->time_waits & bit_of(reply->mac))
			return;
		if (bpf_map_lookup_elem(&dead, &flow->owner))
			count->orphans_answered++;
		else
			count->misdelivered++;
	} else if (!(reply->flags & XG_TCP_RST)) {
		flow->owner = reply->mac;
		flow->ended = reply->flags & XG_TCP_FIN;
	} else if (flow->syn_acks[0] != reply->mac && flow->syn_acks[1] != reply->mac) {
		/* One host reset a connection that another host had begun to accept. */
		count->misdelivered++;
	}
}

static __always_inline int count_reply(struct xdp_md *ctx)
{
	struct reply reply = {};
	struct counters *count;
	__u32 zero = 0;

	if (parse(ctx, &reply) || !is_service(&reply))
		return XDP_PASS;
	count = bpf_map_lookup_elem(&counters, &zero);
	if (!count)
		return XDP_PASS;
	count->packets++;
	if (reply.flags & XG_TCP_RST)
		count->resets++;
	if (reply.flags & XG_TCP_SYN)
		begin_flow(&reply, count);
	else
		continue_flow(&reply, count);
	return XDP_PASS;
}

SEC("xdp.frags")
int observe(struct xdp_md *ctx)
{
	return count_reply(ctx);
}

/* The function is global so that the verifier checks it once. */
__noinline int is_too_big_error(struct xdp_md *ctx)
{
	void *data = (void *)(long)ctx->data, *end = (void *)(long)ctx->data_end;
	struct xg_packet packet = {};
	const struct xg_icmp *icmp;

	if (xg_parse_frame(data, end, &packet) != XG_PARSE_NOT_TRANSPORT)
		return 0;
	icmp = data + XG_MASKED(packet.l4_offset, 0x7ff);
	if ((const void *)(icmp + 1) > end)
		return 0;
	if (packet.protocol == XG_PROTO_ICMPV6)
		return icmp->type == XG_ICMPV6_TOO_BIG;
	return packet.protocol == XG_PROTO_ICMP && icmp->type == XG_ICMP_UNREACHABLE &&
	       icmp->code == XG_ICMP_FRAGMENTATION_NEEDED;
}

SEC("xdp.frags")
int observe_and_filter(struct xdp_md *ctx)
{
	return is_too_big_error(ctx) ? XDP_DROP : count_reply(ctx);
}

/*
 * Clears the packet's hash, so that the router computes it from the five-tuple.
 *
 * Unlike a real link, a veth passes the sending socket's hash along with the packet. The router's
 * ECMP would use that hash in place of a hash of the headers. The sender picks a new hash at each
 * retransmission timeout, so the flow would move to another host.
 */
SEC("tc")
int clear_hash(struct __sk_buff *skb)
{
	bpf_set_hash_invalid(skb);
	return TC_ACT_OK;
}

char LICENSE[] SEC("license") = "Dual BSD/GPL";
