/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Handles the common segments of established TCP connections by header prediction.
 *
 * The general path (redirect.bpf.c) keeps a parsed packet in memory, and passes it through several
 * functions. Here the offsets and the address family are constants, and no pointer to the packet
 * leaves the function, so the compiler removes most of the same building blocks' work.
 *
 * This path has no rule of its own. It gives the general path's result, or returns XG_NO_VERDICT
 * before it has counted anything or changed the frame. Its only other effects, on a mark and on a
 * retransmission entry, are idempotent. tests/kernel/xdp/test_header_prediction.py compares both.
 * A new rule for such segments must therefore be added to both paths.
 *
 * The flow slot is always fetched, because fetching it on demand costs the host's own packets more
 * than it saves strays. A stray thus reads that slot and its retransmission entry besides the
 * table, which a plain load balancer does not. They keep local sessions local, and find dead
 * owners. A segment that needs a socket lookup, as behind NAT, is hashed and looked up twice. So is
 * a stray in generic mode.
 */
#ifndef XG_BPF_HEADER_PREDICTION_H
#define XG_BPF_HEADER_PREDICTION_H

#include "bpf/lib/arrivals.h"
#include "bpf/lib/foreign_mac.h"
#include "bpf/lib/retransmits.h"
#include "bpf/lib/tunnel.h"

static __always_inline int parse_predicted4(const struct xg_ipv4 *ip, struct xg_packet *packet)
{
	if (ip->protocol != XG_PROTO_TCP || ip->version_ihl != 0x45 ||
	    (ip->fragment_be & XG_BE16(XG_IPV4_MF | XG_IPV4_OFFSET)))
		return 0;
	packet->ip_len = XG_BE16(ip->total_len_be);
	packet->tos = ip->tos;
	packet->source_be[2] = packet->destination_be[2] = XG_BE32(0xffff);
	packet->source_be[3] = ip->source_be;
	packet->destination_be[3] = ip->destination_be;
	return 1;
}

static __always_inline int parse_predicted6(const struct xg_ipv6 *ip, struct xg_packet *packet)
{
	const __u32 first = XG_BE32(ip->version_class_flow_be);

	if (ip->next_header != XG_PROTO_TCP || first >> 28 != 6)
		return 0;
	/* A sum that overflows is too short for the headers, and is rejected by the caller. */
	packet->ip_len = XG_IPV6_LEN + XG_BE16(ip->payload_len_be);
	packet->tos = first >> 20;
	__builtin_memcpy(packet->source_be, ip->source_be, 16);
	__builtin_memcpy(packet->destination_be, ip->destination_be, 16);
	return 1;
}

/* Parses an unfragmented TCP segment without IP options, SYN or RST, and returns its TCP header.
 * Returns NULL for any other packet. In `packet`, only `l3_offset` and `beyond` may be set. */
static __always_inline const void *parse_predicted(const void *l3, const void *end,
						   const int family, struct xg_packet *packet)
{
	const __u32 l3_len = family == 4 ? XG_IPV4_LEN : XG_IPV6_LEN;
	const struct xg_tcp *tcp = l3 + l3_len;

	if ((const void *)(tcp + 1) > end ||
	    !(family == 4 ? parse_predicted4(l3, packet) : parse_predicted6(l3, packet)) ||
	    (tcp->flags & (XG_TCP_SYN | XG_TCP_RST | XG_TCP_ACK)) != XG_TCP_ACK)
		return NULL;
	packet->family = family;
	packet->protocol = XG_PROTO_TCP;
	packet->l4_offset = packet->l3_offset + l3_len;
	if (xg_parse_l4(tcp, end, packet) || packet->ip_len > xg_distance(l3, end) + packet->beyond)
		return NULL;
	return tcp;
}

static __always_inline struct xg_service *service_of_segment(const struct xg_packet *packet)
{
	__u32 index;

	return search_service(packet->destination_be, packet->destination_port_be, XG_PROTO_TCP,
			      &index);
}

/* Sends a stray through the AF_XDP loop or from here, as forward() and encapsulate() do. */
static __always_inline enum xg_verdict send_predicted(struct xdp_md *ctx,
						      const struct xg_config *cfg,
						      const struct xg_packet *packet, __u32 index)
{
	const int is_for_loop = !packet->path && prefers_loop(ctx, cfg);
	const struct xg_template *tmpl;
	__u32 inner_sum;

	if (is_for_loop && redirect_stray_here(ctx, packet, index, 0))
		return XG_REDIRECTED;
	tmpl = bpf_map_lookup_elem(&templates, &index);
	if (!tmpl || tmpl->len == 0 || tmpl->len > XG_TEMPLATE_BYTES ||
	    xg_outer_ip_len(tmpl, packet) > tmpl->mtu)
		return XG_NO_VERDICT;
	inner_sum = xg_sum_for(tmpl, (void *)(long)ctx->data + XG_ETH_LEN,
			       (void *)(long)ctx->data_end, packet);
	if (move_head(ctx, XG_ETH_LEN - (int)tmpl->len))
		return XG_NO_VERDICT;
	if (is_for_loop)
		count(XG_COUNT_loop_behind);
	if (!xg_template_apply((void *)(long)ctx->data, (void *)(long)ctx->data_end, tmpl, packet,
			       0, inner_sum))
		return XG_COUNT_no_headroom;
	return transmit_on(ctx, tmpl->ifindex, XG_COUNT_stray_forwarded);
}

static __always_inline enum xg_verdict predict_segment(struct xdp_md *ctx, const void *l3,
						       const void *end, const int family)
{
	struct xg_packet packet = { .l3_offset = XG_ETH_LEN };
	const void *tcp = parse_predicted(l3, end, family, &packet);
	struct retransmit_line *line;
	struct xg_service *service;
	struct found found = {};
	struct flow_slot *slot;
	struct xg_config *cfg;
	enum xg_decision decision;
	enum xg_verdict verdict;

	if (!tcp) /* Any other packet needs the full parser, or has rules of its own. */
		return XG_NO_VERDICT;
	service = service_of_segment(&packet);
	if (!service) /* The segment belongs to the host's other traffic. */
		return XG_COUNT_passed_no_service;
	slot = find_flow(&packet, service->slot, &found);
	cfg = the_config();
	if (!cfg) /* The lookup cannot fail, but the verifier requires the check. */
		return XG_NO_VERDICT;
	decision = xg_decide(&packet, found.meta, cfg->host);
	/* The table may be stale, so only the mark of an open socket replaces the socket lookup. */
	if (decision == XG_DECIDE_OWN)
		return is_marked_open(&packet, slot, found.hash, decision) ? XG_COUNT_passed_own :
									     XG_NO_VERDICT;
	line = retransmit_line_of(found.hash);
	prefetch(line);
	if (!has_noted_other_arrival() || /* watch_arrival() must note the router's traffic. */
	    has_recent_hand_offs()) /* The segment may confirm a hand-off, or must follow one. */
		return XG_NO_VERDICT;
	/* A new local connection has its mark before the agent has entered it into the table. */
	if (decision == XG_DECIDE_MISS && is_marked_open(&packet, slot, found.hash, decision))
		return XG_COUNT_passed_known;
	if (!is_reachable_elsewhere(decision, &found) || /* It needs a socket lookup or a flood. */
	    is_maybe_local_in(slot, found.hash) || /* A local socket would override the table. */
	    (service->flags & XG_SERVICE_OBSERVE) || /* The stray is only counted, and passed. */
	    has_generic_devices() || /* GRO may have merged it, and then only tc can send it. */
	    is_for_other_mac(ctx, cfg)) /* It is addressed to a peer, which has its own copy. */
		return XG_NO_VERDICT;
	/* A retransmission takes another path, and may start a check of its owner. */
	if (record_segment(line, tcp, &packet, found.hash).entry)
		return XG_NO_VERDICT;
	verdict = send_predicted(ctx, cfg, &packet, found.template_index);
	if (verdict != XG_NO_VERDICT) /* Otherwise forward() counts the stray. */
		count_stray(service);
	return verdict;
}

/* Passes or forwards an untagged segment from the router. The function is global so that the
 * verifier checks it once. */
__noinline enum xg_verdict predict_from_router(struct xdp_md *ctx)
{
	const struct xg_eth *eth = (void *)(long)ctx->data;
	const void *end = (void *)(long)ctx->data_end;

	if ((const void *)(eth + 1) > end)
		return XG_NO_VERDICT;
	if (eth->ethertype_be == XG_BE16(XG_ETHERTYPE_IPV4))
		return predict_segment(ctx, eth + 1, end, 4);
	if (eth->ethertype_be == XG_BE16(XG_ETHERTYPE_IPV6))
		return predict_segment(ctx, eth + 1, end, 6);
	return XG_NO_VERDICT;
}

static __always_inline enum xg_verdict
predict_inner(struct xdp_md *ctx, const struct xg_config *cfg, const struct xg_packet *outer,
	      const struct xg_tunnel *tunnel, const int family)
{
	const __u16 offset = tunnel->shim.inner_offset;
	struct xg_packet inner = { .l3_offset = offset, .beyond = outer->beyond };
	const void *l3 = (void *)(long)ctx->data + XG_MASKED(offset, 0x7ff);
	struct xg_service *service;

	if (!parse_predicted(l3, (void *)(long)ctx->data_end, family, &inner))
		return XG_NO_VERDICT;
	service = service_of_segment(&inner);
	if (!service || !is_marked_stray(&inner, service->slot, tunnel->host, cfg->host))
		return XG_NO_VERDICT;
	return decapsulate_here(ctx, cfg, &inner, tunnel->l2_len, outer->tos,
				XG_COUNT_delivered_stray);
}

/* Delivers the segment in an authenticated tunnel packet, if its connection is marked as open. The
 * function is global so that the verifier checks it once. */
__noinline enum xg_verdict predict_from_peer(struct xdp_md *ctx, const struct xg_config *cfg,
					     const struct xg_packet *outer,
					     const struct xg_tunnel *tunnel)
{
	if (!cfg || !outer || !tunnel || tunnel->is_search)
		return XG_NO_VERDICT;
	if (tunnel->shim.proto == XG_PROTO_IPIP)
		return predict_inner(ctx, cfg, outer, tunnel, 4);
	if (tunnel->shim.proto == XG_PROTO_IPV6)
		return predict_inner(ctx, cfg, outer, tunnel, 6);
	return XG_NO_VERDICT;
}

#endif
