/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Encapsulates, validates and decapsulates tunnel packets, and replies to liveness probes.
 *
 * The outer source address identifies the sender of a tunnel packet, and a cookie authenticates the
 * sender. No part of the inner packet is read before the address and the cookie are checked.
 */
#ifndef XG_BPF_TUNNEL_H
#define XG_BPF_TUNNEL_H

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "bpf/lib/bridge.h"
#include "bpf/lib/fragments.h"
#include "bpf/lib/merged.h"
#include "bpf/lib/oversized.h"
#include "packet/header_template.h"
#include "bpf/lib/session_maps.h"
#include "packet/decap.h"

/* Selects the egress device. With several uplinks, the path to the other host may use a different
 * device than the one that received the packet. */
static __always_inline enum xg_verdict transmit_on(struct xdp_md *ctx, __u32 ifindex,
						   enum xg_verdict verdict)
{
	if (!ifindex || ifindex == ctx->ingress_ifindex)
		return verdict;
	count_verdict(verdict);
	bpf_redirect(ifindex, 0);
	return XG_REDIRECTED;
}

/* Moves the frame's start by `delta` bytes. Returns 0, or nonzero if the kernel refuses.
 *
 * bpf_xdp_adjust_head() (net/core/filter.c) refuses any result within the first 40 bytes of the
 * buffer, which it reserves for a struct xdp_frame. If the driver leaves no headroom, the frame
 * already starts there. Then even a move by 0 fails, and so does a short move forward, such as the
 * 20 bytes that decapsulate IP-in-IP over IPv4. */
static __always_inline long move_head(struct xdp_md *ctx, int delta)
{
	return delta ? bpf_xdp_adjust_head(ctx, delta) : 0;
}

/* Redirects a frame to the AF_XDP loop if the driver left no headroom for the outer headers. The
 * loop's buffers do have headroom. */
static __always_inline enum xg_verdict
handle_no_headroom(struct xdp_md *ctx, const struct xg_packet *packet, __u32 index, __u32 mark)
{
	struct xg_config *cfg = the_config();

	if (!cfg || !cfg->has_loops)
		return XG_COUNT_no_headroom;
	/* The loop can choose the outer headers by itself, except for a fragment or a packet
	 * that bypasses the table. So these are redirected with a note that names their headers. */
	if (packet->fragment || (mark & (XG_MARK_HANDED_OFF | XG_MARK_UNKNOWN_ID | XG_MARK_ECHO)) ?
		    redirect_with_note(ctx, packet, index, mark) :
		    try_redirect(ctx, ANY_BUFFERS))
		return XG_REDIRECTED;
	return XG_COUNT_no_headroom;
}

/* Replaces the packet's Ethernet header with header template `index`. The IP header must be at
 * packet->l3_offset. Returns `verdict` on success, the verdict for a failure, XG_REDIRECTED or
 * XG_LEFT_TO_FILTER. */
static __always_inline enum xg_verdict encapsulate_here(struct xdp_md *ctx,
							const struct xg_packet *packet, __u32 index,
							__u8 mark, enum xg_verdict verdict)
{
	struct xg_template *tmpl = bpf_map_lookup_elem(&templates, &index);
	void *data, *end;
	__u32 inner_sum;

	if (!tmpl || tmpl->len == 0 || tmpl->len > XG_TEMPLATE_BYTES)
		return XG_COUNT_miss_no_flood;
	if (is_merged(ctx, packet) && leave_to_filter(ctx, packet, index, mark, verdict))
		return XG_LEFT_TO_FILTER;
	if (xg_outer_ip_len(tmpl, packet) > tmpl->mtu) {
		verdict = handle_too_big(ctx, packet, index, mark, xg_inner_mtu(tmpl));
		goto not_sent_here;
	}
	data = (void *)(long)ctx->data;
	end = (void *)(long)ctx->data_end;
	inner_sum = xg_sum_for(tmpl, data + XG_MASKED(packet->l3_offset, 0x7ff), end, packet);
	if (move_head(ctx, (int)packet->l3_offset - (int)tmpl->len)) {
		verdict = handle_no_headroom(ctx, packet, index, mark);
		goto not_sent_here;
	}
	data = (void *)(long)ctx->data;
	end = (void *)(long)ctx->data_end;
	if (!xg_template_apply(data, end, tmpl, packet, mark, inner_sum))
		return XG_COUNT_no_headroom;
	remember_fragment(packet, index, mark);
	return transmit_on(ctx, tmpl->ifindex, verdict);
not_sent_here:
	if (verdict == XG_REDIRECTED)
		remember_fragment(packet, index, mark | FRAGMENT_BY_LOOP);
	return verdict;
}

/* The non-inlined version of encapsulate_here(), for floods and other rare paths. The function is
 * global so that the verifier checks it once. */
__noinline enum xg_verdict encapsulate(struct xdp_md *ctx, const struct xg_packet *packet,
				       __u32 index, __u8 mark, enum xg_verdict verdict)
{
	if (!packet)
		return XG_COUNT_miss_no_flood;
	return encapsulate_here(ctx, packet, index, mark, verdict);
}

static __always_inline int is_to_group(const struct xg_config *cfg, const struct xg_packet *outer)
{
	return xg_same_address(outer->destination_be, cfg->flood_group_be);
}

/* Returns the peer with the packet's outer source address, or NULL if no host of the POP has that
 * address. Peers that are believed dead are returned too. Such a peer may still be running, so its
 * packets are accepted if their cookie is valid. */
static __always_inline struct xg_peer *sender_of(const struct xg_packet *outer)
{
	struct xg_peer_key key = {};

	__builtin_memcpy(key.address_be, outer->source_be, 16);
	return bpf_map_lookup_elem(&peers, &key);
}

/* Checks the sender, its cookie and the format. Returns XG_NO_VERDICT for a valid packet. */
static __always_inline enum xg_verdict
validate_tunnel(struct xdp_md *ctx, const struct xg_config *cfg, const struct xg_packet *outer,
		struct xg_tunnel *tunnel)
{
	void *data = (void *)(long)ctx->data;
	void *end = (void *)(long)ctx->data_end;
	struct xg_peer *peer;

	if (xg_read_shim(data, end, outer, (__u8)cfg->encapsulation, &tunnel->shim))
		return XG_COUNT_tunnel_malformed;
	peer = sender_of(outer);
	if (!peer)
		return XG_COUNT_tunnel_bad_source;
	return xg_check_tunnel(peer, is_to_group(cfg, outer), tunnel);
}

static __always_inline enum xg_payload
parse_inner(struct xdp_md *ctx, const struct xg_tunnel *tunnel, struct xg_packet *inner)
{
	return xg_parse_tunnel_payload((void *)(long)ctx->data, (void *)(long)ctx->data_end, tunnel,
				       inner);
}

/* Removes the outer headers, so that the stack gets the inner packet. The Ethernet header and its
 * VLAN tags (`l2_len` bytes) are moved in front of the inner packet, and the destination is set to
 * this host's MAC address. */
static __always_inline enum xg_verdict
decapsulate_here(struct xdp_md *ctx, const struct xg_config *cfg, const struct xg_packet *inner,
		 __u32 l2_len, __u8 outer_tos, enum xg_verdict verdict)
{
	const int ecn = xg_combine_ecn(inner->tos, outer_tos);
	void *data = (void *)(long)ctx->data;
	void *end = (void *)(long)ctx->data_end;
	struct xg_l2 l2;

	if (ecn < 0)
		return XG_COUNT_tunnel_ecn_dropped;
	if (data + XG_L2_MAX > end)
		return XG_COUNT_tunnel_malformed;
	l2 = *(const struct xg_l2 *)data;
	if (move_head(ctx, (int)inner->l3_offset - (int)l2_len))
		return XG_COUNT_no_headroom;
	note_decapsulation(ctx);
	data = (void *)(long)ctx->data;
	end = (void *)(long)ctx->data_end;
	return xg_finish_decap(data, end, &l2, l2_len, cfg->mac, inner, ecn, verdict);
}

/* The function is global so that the verifier checks it once. */
__noinline enum xg_verdict decapsulate(struct xdp_md *ctx, const struct xg_packet *inner,
				       __u32 l2_len, __u8 outer_tos, enum xg_verdict verdict)
{
	struct xg_config *cfg = the_config();

	if (!cfg || !inner)
		return XG_COUNT_tunnel_malformed;
	return decapsulate_here(ctx, cfg, inner, l2_len, outer_tos, verdict);
}

/* Sends a probe back to its sender, with the cookie for packets from this host to that sender. */
static __always_inline enum xg_verdict
reply_to_probe(struct xdp_md *ctx, const struct xg_packet *outer, const struct xg_tunnel *tunnel)
{
	return xg_reply_to_probe((void *)(long)ctx->data, (void *)(long)ctx->data_end, outer,
				 tunnel);
}

#endif
