/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Floods a packet to all other hosts when its owner is unknown, within a rate limit.
 */
#ifndef XG_BPF_FLOOD_H
#define XG_BPF_FLOOD_H

#include "bpf/lib/detour.h"
#include "bpf/lib/foreign_mac.h"
#include "bpf/lib/lost_clients.h"
#include "bpf/lib/notify.h"
#include "bpf/lib/rate_limits.h"
#include "bpf/lib/retransmits.h"
#include "bpf/lib/tunnel.h"
#include "bpf/lib/xsk_redirect.h"

/*
 * Returns whether the backlog of the queue's loop has room for a flood of the packet.
 *
 * A live client retransmits, and usually waits with data, whereas a scan seldom does both. So a
 * new flow may fill a quarter of the backlog, or half with data, and a flow that was seen before
 * three quarters, or all with data. The backlog that a killed or frozen agent has left is ignored.
 * The function is global so that the verifier checks it once.
 */
__noinline int loop_has_room(struct xdp_md *ctx, const struct xg_packet *packet, int is_new)
{
	__u32 index = ctx->rx_queue_index;
	struct xg_queue *queue = bpf_map_lookup_elem(&queues, &index);
	__u64 backlog = queue ? *(volatile __u64 *)&queue->backlog : 0;
	__u32 share = is_new ? XG_BACKLOG_FULL / 2 : XG_BACKLOG_FULL;
	struct xg_config *cfg = the_config();

	if (!backlog || !packet || !cfg || !agent_alive(cfg))
		return 1;
	if (packet->protocol == XG_PROTO_TCP && lacks_data(ctx, packet))
		share -= XG_BACKLOG_FULL / 4;
	return backlog < share;
}

/* Tries to redirect a flood, so that the loop copies it. If the loop cannot take the frame,
 * `loop_behind` is counted. */
static __always_inline int redirect_flood(struct xdp_md *ctx, const struct xg_packet *packet)
{
	if (loop_has_room(ctx, packet, 0) && try_redirect(ctx, ANY_BUFFERS))
		return 1;
	count(XG_COUNT_loop_behind);
	return 0;
}

/* Sends the packet to one randomly chosen host, which floods it. An XDP program cannot copy a
 * packet, so it needs a flood group or an AF_XDP loop to flood. Relaying is the fallback when
 * neither is available. */
static __always_inline enum xg_verdict relay(struct xdp_md *ctx, const struct xg_config *cfg,
					     const struct xg_packet *packet, __u8 mark)
{
	__u32 count = cfg->relay_count;
	__u32 chosen;

	if (count == 0)
		return XG_COUNT_miss_no_flood;
	/* Choose uniformly in 0 .. count - 1. With `%`, the verifier would lose the bounds. */
	chosen = (__u64)bpf_get_prandom_u32() * count >> 32;
	if (chosen >= XG_RELAYS)
		return XG_COUNT_miss_no_flood;
	return encapsulate(ctx, packet, cfg->relays[chosen], XG_MARK_RELAY | mark,
			   XG_COUNT_miss_relayed);
}

/* Returns whether a flood takes the detour. A datagram does not, because the owner's confirmation
 * (XG_MARK_CONFIRM) must come back to this host. */
static __always_inline int floods_by_detour(const struct xg_packet *packet)
{
	return packet->protocol == XG_PROTO_TCP && has_detour();
}

/* Floods a packet by the first that is available: a detour, the AF_XDP loop, the flood group or a
 * relay. */
static __always_inline enum xg_verdict flood(struct xdp_md *ctx, const struct xg_config *cfg,
					     const struct xg_packet *packet, __u8 mark)
{
	if (floods_by_detour(packet))
		return encapsulate(ctx, packet, detour_template(), XG_MARK_DETOUR | mark,
				   XG_COUNT_miss_relayed);
	/* Only the loop can send copies to the hosts that the flood group does not reach. */
	if (cfg->flood_copies && !packet->fragment && !is_merged(ctx, packet) &&
	    redirect_flood(ctx, packet))
		return XG_REDIRECTED;
	if (cfg->flood_template == XG_NO_TEMPLATE)
		return relay(ctx, cfg, packet, mark);
	return encapsulate(ctx, packet, cfg->flood_template, XG_MARK_FLOOD | mark,
			   XG_COUNT_miss_flooded);
}

/* Applies a rate limit to a miss. A merged packet counts as the full-sized segments that it holds.
 * The function is not inlined, because its caller is on the deepest call chain. */
static __noinline int may_flood(struct xdp_md *ctx, const struct xg_config *cfg,
				const struct xg_packet *packet, __u32 limit)
{
	__u32 packets = is_merged(ctx, packet) ? 1 + packet->ip_len / CLIENT_MTU : 1;

	return rate_limit_allows_many(cfg, limit, packets);
}

/* Returns the mark that makes another host's agent query the owner, if the client retransmits. */
static __always_inline int delegate_check(struct xdp_md *ctx, struct xg_packet *packet, __u64 hash,
					  __u32 slot)
{
	return track_retransmit(ctx, packet, hash, (__u16)slot, 1) == RETRANSMIT_QUERY ?
		       XG_MARK_RETRANSMIT :
		       0;
}

/* Floods a miss within the rate limit, and notifies the agent, which queries the other hosts. The
 * sessions of a failed host follow that host's reset policy instead (lost_clients.h). */
static __noinline enum xg_verdict
flood_miss(struct xdp_md *ctx, struct xg_config *cfg, struct xg_packet *packet,
	   const struct xg_service *service, const struct found *found)
{
	__u64 hash = found->hash;
	int is_new, mark = 0;
	enum recent seen;

	if (is_for_other_mac(ctx, cfg))
		return XG_COUNT_passed_other_host;
	if (found->meta && !found->lost && found->template_index == XG_NO_TEMPLATE &&
	    xg_meta_owner(found->meta) != cfg->host && !(service->flags & XG_SERVICE_OBSERVE) &&
	    has_detour()) {
		/* With XG_MARK_HOP, a datagram comes back if its session has ended meanwhile. */
		mark = packet->protocol == XG_PROTO_UDP ?
			       XG_MARK_HOP :
			       delegate_check(ctx, packet, hash, service->slot);
		count_stray(service);
		return send_on_detour(ctx, packet, mark, XG_COUNT_stray_forwarded);
	}
	count_miss(service);
	if (service->flags & XG_SERVICE_OBSERVE)
		return XG_COUNT_observed_miss;
	switch (found->lost ? classify_lost_client(ctx, packet, found, service->slot) : LOST_MISS) {
	case LOST_RESET:
		return XG_COUNT_passed_lost;
	case LOST_HOLD:
		return XG_COUNT_miss_waits;
	case LOST_FLOOD:
		return flood(ctx, cfg, packet, 0);
	case LOST_RATE_LIMITED:
		return XG_COUNT_miss_over_budget_seen;
	}
	if (packet->protocol != XG_PROTO_UDP) {
		if (should_reset(ctx, packet, found, service->slot))
			return XG_COUNT_passed_unowned;
	} else if (!found->meta || found->lost) {
		/* The claim of a detoured owner may reach only the third host. */
		if (is_unclaimed(hash))
			return has_detour() && !packet->fragment ?
				       send_on_detour(ctx, packet, XG_MARK_HOP,
						      XG_COUNT_miss_relayed) :
				       XG_COUNT_passed_unowned;
		mark = XG_MARK_CONFIRM;
	}
	seen = dedup_miss(packet, hash);
	/* A flow with more misses than a live client could cause is charged to the rate limit for
	 * new flows, so that it cannot use up the limit for live clients. */
	is_new = seen == RECENT_NEW || seen == RECENT_FLOODING;
	if (!agent_alive(cfg) || floods_by_detour(packet))
		mark |= XG_MARK_NO_AGENT | delegate_check(ctx, packet, hash, service->slot);
	/* A scan must not use up the loop either, which may be slower than the rate limit. */
	if (is_new && !loop_has_room(ctx, packet, 1))
		return XG_COUNT_miss_over_budget_new;
	if (!may_flood(ctx, cfg, packet, is_new ? XG_LIMIT_NEW : XG_LIMIT_SEEN))
		return is_new ? XG_COUNT_miss_over_budget_new : XG_COUNT_miss_over_budget_seen;
	/* A relay may be as overloaded as this host, so its flood is no evidence for a reset. */
	if (loop_has_room(ctx, packet, 0))
		record_miss(ctx, packet, hash);
	/* The agent is not notified of a TCP reset, because a reset needs no reply. */
	if (is_event_due(seen) && !(packet->tcp_flags & XG_TCP_RST) && !floods_by_detour(packet))
		notify_miss(packet, service->slot, lacks_data(ctx, packet));
	return flood(ctx, cfg, packet, mark);
}

#endif
