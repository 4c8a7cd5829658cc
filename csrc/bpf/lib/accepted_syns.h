/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Records the connections whose SYN this host accepted.
 *
 * The local kernel serves these connections, even if a rule or route leads them to a socket that
 * the socket lookup cannot find. So when the lookup finds nothing for a segment, this cache decides
 * whether the segment's connection is local.
 *
 * A SYN flood overwrites the whole cache within a second, so no connection depends on its entry. A
 * handshake is also recognised by its socket or its SYN cookie, and an open connection by its
 * socket or its conntrack entry. A connection with none of these goes to the stack as soon as all
 * other hosts have denied it (agent/reset/resets.py).
 */
#ifndef XG_BPF_ACCEPTED_SYNS_H
#define XG_BPF_ACCEPTED_SYNS_H

#include <linux/tcp.h>

#include "bpf/lib/bound_devices.h"
#include "bpf/lib/closed_sockets.h"
#include "bpf/lib/socket_lookup.h"
#include "bpf/lib/udp_owner.h"

/*
 * Each connection has one 64-bit entry, which a CPU stores atomically. The entry holds the upper
 * bits of the keyed hash, a flag that a segment after the SYN was passed, and the client's last
 * sequence number. Newer connections overwrite older entries.
 *
 * If no host appears to have a connection, the agent writes an entry with SYN_PASS_FOR_RESET. The
 * client's segments are then passed to the stack, which resets the client. Such an entry expires
 * within two seconds, in case another host has the connection after all. The entry applies only to
 * segments from the router, not to floods and queries from other hosts. The entry's lower 32 bits
 * hold the upper half of the sequence number and a timestamp.
 *
 * Connections behind a NAT rule are recorded too (SYN_NAT), because conntrack may forget them: it
 * drops an entry after a long idle time, and all entries on `conntrack -F`. Such a connection still
 * works, because the NAT rule translates its next segment again.
 *
 * packet/reset_rules.h defines the bits, because the agent uses them too.
 */
static __always_inline __u64 *accepted_syn_slot(__u64 hash)
{
	struct flow_slot *slot = flow_slot_of(hash);

	return slot ? &slot->accepted_syn : NULL;
}

/* Records a segment that is passed to the local kernel and may open a session there. */
static __always_inline void record_syn(const struct xg_packet *packet, __u64 hash)
{
	__u64 *at = accepted_syn_slot(hash);

	if (at)
		*(volatile __u64 *)at = (hash & SYN_TAG) | packet->seq |
					(xg_is_syn(packet) ? 0 : SYN_ESTABLISHED);
}

/* Forgets a session whose client has opened a new one on another host. If it does so within a
 * quarter of a second, the new session's segments would otherwise match the entry. */
static __always_inline void forget_syn(__u64 hash)
{
	__u64 *at = accepted_syn_slot(hash);

	if (at && !((*(volatile __u64 *)at ^ hash) & SYN_TAG))
		*(volatile __u64 *)at = 0;
}

static __always_inline void mark_nat(const struct xg_packet *packet, __u64 hash)
{
	__u64 *at = accepted_syn_slot(hash);

	if (at)
		*(volatile __u64 *)at = (hash & SYN_TAG) | SYN_NAT | packet->seq;
}

static __always_inline int is_maybe_local_in(const struct flow_slot *slot, __u64 hash)
{
	__u64 entry;

	if (!slot)
		return 0;
	entry = XG_LOAD64(&slot->accepted_syn);
	return !((entry ^ hash) & SYN_TAG) && (entry & SYN_NAT) != SYN_PASS_FOR_RESET;
}

static __always_inline int is_maybe_local(__u64 hash)
{
	return is_maybe_local_in(flow_slot_of(hash), hash);
}

/*
 * Returns whether another active host owns the session, and a header template for it exists.
 *
 * The callers skip the socket lookup for such a session, because the lookup costs more than all
 * other steps together. They still do the lookup if this host has passed a packet that could have
 * opened the session here. Skipping is safe: if the session is local after all, its supposed owner
 * floods the packet, which brings it back here.
 */
static __always_inline int is_reachable_elsewhere(enum xg_decision decision,
						  const struct found *found)
{
	return xg_is_elsewhere(decision, found->meta) && found->template_index != XG_NO_TEMPLATE;
}

/* Marks a session as possibly local, so that its packets get a socket lookup even if another host
 * claims the session. The mark has no other effect: its sequence number is deliberately wrong by
 * 2^31, so matches_accepted_syn() never takes it for an accepted SYN. An existing entry for an
 * accepted SYN or a closed socket is kept. */
static __always_inline void mark_maybe_local(const struct xg_packet *packet, __u64 hash)
{
	__u64 *at = accepted_syn_slot(hash);

	if (at && !is_maybe_local(hash) && !is_closed_socket(*(volatile __u64 *)at, hash))
		*(volatile __u64 *)at = (hash & SYN_TAG) | (packet->seq ^ 0x80000000u);
}

/* Records a SYN or a QUIC Initial that is passed to the local kernel. */
static __always_inline void record_opening(const struct xg_packet *packet, __u64 hash)
{
	if (packet->protocol == XG_PROTO_TCP)
		record_syn(packet, hash);
	else
		mark_maybe_local(packet, hash);
}

static __always_inline int is_passed_for_reset(const struct xg_packet *packet, __u64 entry)
{
	__u16 age = PASSED_TIME(coarse_ns()) - (__u16)entry;

	/* The agent wrote the timestamp from its own clock, which may be one unit ahead of this
	 * coarse clock. So an age of -1 is valid. */
	return (__u16)(age + 1) <= 2 &&
	       packet->seq - ((__u32)entry & PASSED_SEQ) + ~PASSED_SEQ <= 3 * ~PASSED_SEQ;
}

/* Returns whether the segment acknowledges a SYN cookie of this kernel, for any listener. */
static __always_inline int is_valid_syncookie_ack(struct xdp_md *ctx,
						  const struct xg_packet *packet)
{
	void *data = (void *)(long)ctx->data;
	void *end = (void *)(long)ctx->data_end;
	void *ip = data + XG_MASKED(packet->l3_offset, 0x1ff);
	struct tcphdr *tcp = data + XG_MASKED(packet->l4_offset, 0x7ff);

	if ((void *)(tcp + 1) > end || ip + XG_IPV6_LEN > end)
		return 0;
	return (packet->family == 4 ? bpf_tcp_raw_check_syncookie_ipv4(ip, tcp) :
				      bpf_tcp_raw_check_syncookie_ipv6(ip, tcp)) == 0;
}

/*
 * Returns whether the segment continues a connection whose SYN this host accepted.
 *
 * A client may send its SYN twice, to two hosts, and then belongs to the host whose SYN-ACK it
 * acknowledges. So the first segment after the SYN must have the next sequence number. If this
 * kernel has a listener or a half-open socket, the segment must also match that socket or
 * acknowledge a SYN cookie.
 */
static __always_inline int matches_accepted_syn(struct xdp_md *ctx, const struct xg_packet *packet,
						__u64 hash, union socket_lookup lookup,
						int or_passed_for_reset)
{
	__u64 *at = accepted_syn_slot(hash), entry;

	if (!at)
		return 0;
	entry = *(volatile __u64 *)at;
	if ((entry ^ hash) & SYN_TAG) {
		/* Another session has overwritten the entry. A SYN cookie still proves the SYN. */
		if (!entry || !is_valid_syncookie_ack(ctx, packet))
			return 0;
		record_syn(packet, hash);
		return 1;
	}
	if ((entry & SYN_NAT) == SYN_PASS_FOR_RESET)
		return or_passed_for_reset && is_passed_for_reset(packet, entry);
	if ((entry & SYN_NAT) == SYN_NAT && lookup.state == XG_SOCK_OUT_OF_WINDOW)
		/* Conntrack still has the connection, and found the segment out of window. That
		 * check is more exact than the one below, so its result stands. */
		return 0;
	if (entry & SYN_ESTABLISHED ?
		    !xg_is_same_session(packet, entry) :
		    packet->seq != (__u32)entry + 1 ||
			    (lookup.is_opening && !is_valid_syncookie_ack(ctx, packet)))
		return 0;
	record_syn(packet, hash);
	return 1;
}

/* Returns whether a session behind NAT has lost its backend, such as a Kubernetes pod. Its
 * conntrack entry stays for days, and would swallow the strays that another host's stack answers
 * with a reset. So would a closing entry, and the record of the session's SYN. The function is
 * global so that the verifier checks it once. */
__noinline int has_lost_backend(struct xdp_md *ctx, const struct xg_packet *packet)
{
	struct bpf_sock_tuple tuple = {};

	if (!packet || packet->protocol != XG_PROTO_TCP)
		return 0;
	fill_tuple(packet, &tuple);
	return packet->family == 4 ? leads_to_gone_backend(ctx, &tuple, sizeof(tuple.ipv4)) :
				     leads_to_gone_backend(ctx, &tuple, sizeof(tuple.ipv6));
}

/* Returns the xg_sock_state of a session, from the kernel's sockets or else from the accepted SYNs.
 * The accepted SYNs are checked for an out-of-window segment too, because a synproxy or another
 * part of the kernel may rewrite the segment's numbers before its socket sees them. The function is
 * global so that the verifier checks it once. */
__noinline enum xg_sock_state find_kernel_session(struct xdp_md *ctx,
						  const struct xg_packet *packet)
{
	struct xg_service *service;
	union socket_lookup lookup;
	__u64 hash;

	if (!packet)
		return XG_SOCK_NONE;
	lookup = lookup_socket(ctx, packet);
	if (packet->protocol != XG_PROTO_TCP || lookup.state == XG_SOCK_ESTABLISHED)
		return lookup.state;
	service = service_at(packet->destination_be, packet->destination_port_be, XG_PROTO_TCP);
	/* find_hidden_session() handles sockets that the lookup misses, and finds their state. */
	if (service && (lookup.state != XG_SOCK_NONE ||
			!has_hidden_sockets(service->slot, ctx->ingress_ifindex))) {
		hash = session_hash(packet, service->slot);
		if (xg_sock_is_translated(lookup.state) && is_maybe_local(hash))
			mark_nat(packet, hash);
		else if (!xg_sock_is_local(lookup.state) &&
			 matches_accepted_syn(ctx, packet, hash, lookup, 0))
			return XG_SOCK_TRANSIENT;
	}
	return lookup.state;
}

/*
 * Returns the xg_sock_state of a connection whose socket may be hidden from the lookup
 * (bound_devices.h), or XG_SOCK_NONE. The caches and this host's own table entry stand in for the
 * socket.
 *
 * The entry may be stale, and the client may have reused its port at another host. Without this
 * program, a segment from the router would go to the stack all the same. A segment from a peer
 * would not. Only the agent removes closed sessions, so for such a segment the entry counts until
 * the agent has been down for the grace period.
 *
 * The function is global so that the verifier checks it once.
 */
__noinline enum xg_sock_state
find_hidden_session(struct xdp_md *ctx, const struct xg_packet *packet, int is_from_router)
{
	struct xg_config *cfg = the_config();
	struct xg_service *service;
	struct found found = {};
	struct flow_slot *slot;
	union open_mark mark;
	int is_open;

	if (!cfg || !packet || packet->protocol != XG_PROTO_TCP)
		return XG_SOCK_NONE;
	service = service_at(packet->destination_be, packet->destination_port_be, XG_PROTO_TCP);
	if (!service || !has_hidden_sockets(service->slot, ctx->ingress_ifindex))
		return XG_SOCK_NONE;
	/* find_flow() would take too much stack on this call chain. */
	found.hash = session_hash(packet, service->slot);
	slot = prefetch_flow_slot(found.hash);
	if (follow_mark(packet, slot, found.hash, &mark))
		return XG_SOCK_ESTABLISHED;
	if (matches_accepted_syn(ctx, packet, found.hash, (union socket_lookup){ .word = 0 }, 0))
		return XG_SOCK_TRANSIENT;
	find_session(packet, service->slot, &found);
	if (!found.meta || xg_meta_owner(found.meta) != cfg->host)
		return XG_SOCK_NONE;
	is_open = !(xg_meta_flags(found.meta) & XG_META_LINGER);
	if (!is_from_router && !(is_open && xg_agent_recently_alive(cfg, monotonic_ns())))
		return XG_SOCK_NONE;
	return is_open && (packet->tcp_flags & XG_TCP_ACK) ? XG_SOCK_ESTABLISHED :
							     XG_SOCK_TRANSIENT;
}

/* Returns the xg_sock_state of a UDP session. The session is local if this host's server has
 * replied to the client and is still running. The function is global so that the verifier checks it
 * once. */
__noinline enum xg_sock_state find_server_session(struct xdp_md *ctx,
						  const struct xg_packet *packet)
{
	struct xg_service *service;

	if (!packet)
		return XG_SOCK_NONE;
	service = service_at(packet->destination_be, packet->destination_port_be, XG_PROTO_UDP);
	if (!service || is_released(ctx, packet, service) ||
	    end_if_server_is_gone(ctx, packet, service->slot))
		return XG_SOCK_NONE;
	return find_udp_session(ctx, packet, service->slot, UDP_FROM_PEER);
}

/* Returns the xg_sock_state of a TCP or UDP session. For UDP, it checks the recorded replies first
 * and looks for a connected socket last. */
static __always_inline enum xg_sock_state find_local_session(struct xdp_md *ctx,
							     const struct xg_packet *packet)
{
	enum xg_sock_state sock_state =
		packet->protocol == XG_PROTO_UDP ? find_server_session(ctx, packet) : XG_SOCK_NONE;

	if (sock_state == XG_SOCK_NONE)
		sock_state = find_kernel_session(ctx, packet);
	if (sock_state == XG_SOCK_NONE)
		sock_state = find_hidden_session(ctx, packet, 0);
	if ((sock_state == XG_SOCK_NAT || sock_state == XG_SOCK_TRANSIENT) &&
	    has_lost_backend(ctx, packet))
		return XG_SOCK_NONE;
	return sock_state;
}

#endif
