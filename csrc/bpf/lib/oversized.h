/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Has a packet that exceeds its path MTU sent in pieces, or else replies with an ICMP error.
 *
 * Many clients never get such an error, or ignore it. But an XDP program cannot split one frame
 * into two, so the AF_XDP loop cuts or fragments the packet. If no loop can, it is passed to the tc
 * ingress program (cut_segments.h, splitting.h). A note replaces its Ethernet header, so that
 * neither GRO nor the stack takes it. The note has a secret, because frames from the wire reach
 * that program too. While notes do not reach it, the clients get the ICMP error (filter_watch.h).
 */
#ifndef XG_BPF_OVERSIZED_H
#define XG_BPF_OVERSIZED_H

#include "bpf/lib/filter_watch.h"
#include "bpf/lib/icmp_too_big.h"
#include "bpf/lib/merged.h"
#include "packet/fragmenting.h"
#include "bpf/lib/xsk_redirect.h"
#include "packet/loop_note.h"

/* Redirects the frame to the AF_XDP loop, with a note that selects its outer headers. Returns true
 * on success, and the program must then return XDP_REDIRECT. For a first fragment, the caller must
 * record the redirect, so that the later fragments take the same path and cannot overtake the
 * first. */
static __noinline int redirect_with_note(struct xdp_md *ctx, const struct xg_packet *packet,
					 __u32 index, __u32 mark)
{
	struct xg_config *cfg = the_config();
	struct xg_note note = {
		.template_index = (__u16)index,
		.source_port_be = packet->source_port_be,
		.destination_port_be = packet->destination_port_be,
		.gap = (__u16)(packet->l3_offset - XG_ETH_LEN),
		.mark = (__u8)mark,
		.path = packet->path,
		.ethertype_be = XG_BE16(XG_NOTE_ETHERTYPE),
	};
	void *data;

	/* The loop does not fragment multi-buffer frames. */
	if (!cfg || !cfg->has_loops || !fits_one_buffer(ctx, ~0ull) || !try_redirect(ctx, 1))
		return 0;
	/* A parsed frame has an Ethernet header, so the note always fits. */
	data = (void *)(long)ctx->data;
	if (data + sizeof(note) <= (void *)(long)ctx->data_end)
		__builtin_memcpy(data, &note, sizeof(note));
	return 1;
}

struct split_note {
	__u32 is_group : 1;	/* This is 0, because the note begins like a MAC address. */
	__u32 is_ipv6 : 1;
	__u32 device : 5;	/* The index into `unconfirmed_notes`. */
	__u32 path : 7;
	__u32 mark : 8;
	__u32 template_index : 10;
	__u64 secret;
	__u16 ethertype_be;
} __attribute__((packed, aligned(2)));

static __always_inline __u64 split_secret(void)
{
	const struct generic_devices *devices = the_generic_devices();

	return devices ? devices->split_secret : 0;
}

/* Prepares a packet for the tc program. Returns true on success, and the program must then return
 * XDP_PASS. The function is global so that the verifier checks it once. */
__noinline int leave_to_split(struct xdp_md *ctx, const struct xg_packet *packet, __u32 index,
			      __u32 mark)
{
	const __u32 device = ctx->ingress_ifindex % NOTE_DEVICES;
	const __u64 secret = split_secret();
	struct split_note *note;

	if (!packet || !secret || !expect_note(device) ||
	    (packet->l3_offset > XG_ETH_LEN &&
	     bpf_xdp_adjust_head(ctx, packet->l3_offset - XG_ETH_LEN)))
		return 0;
	note = (void *)(long)ctx->data;
	if ((void *)(note + 1) <= (void *)(long)ctx->data_end)
		*note = (struct split_note){ 0, packet->family == 6, device, packet->path, mark,
					     index, secret, XG_BE16(XG_NOTE_ETHERTYPE) };
	return 1;
}

/* The function is global so that the verifier checks it once. */
__noinline int may_cut(struct xdp_md *ctx, const struct xg_packet *packet, __u32 mtu)
{
	return packet && xg_plan_cut((void *)(long)ctx->data + XG_MASKED(packet->l4_offset, 0x7ff),
				     (void *)(long)ctx->data_end, packet, mtu).count;
}

/* Returns whether a stray is a multi-buffer segment to cut, which a loop cannot do. */
static __always_inline int is_jumbo_to_cut(struct xdp_md *ctx, const struct xg_packet *packet,
					   __u32 index)
{
	const struct xg_template *tmpl;

	return packet->beyond && (tmpl = bpf_map_lookup_elem(&templates, &index)) &&
	       may_cut(ctx, packet, xg_inner_mtu(tmpl));
}

/* Handles a packet that exceeds `mtu`, the size in bytes of the largest inner packet on its path.
 * Returns the verdict, XG_REDIRECTED or XG_LEFT_TO_FILTER. */
static __always_inline enum xg_verdict handle_too_big(struct xdp_md *ctx,
						      const struct xg_packet *packet, __u32 index,
						      __u32 mark, __u32 mtu)
{
	const int is_cut = may_cut(ctx, packet, mtu);
	/* A flow that has retransmitted avoids the loop, as in forward(). A frozen loop would
	 * swallow all retransmissions of a few flows, because it has granted that many frames. */
	const int prefers_filter = is_cut && packet->path;
	void *l3 = (void *)(long)ctx->data + XG_MASKED(packet->l3_offset, 0x7ff);

	if (is_cut || xg_may_fragment(l3, (void *)(long)ctx->data_end, packet, mtu)) {
		if (prefers_filter && leave_to_split(ctx, packet, index, mark))
			return XG_LEFT_TO_FILTER;
		if (redirect_with_note(ctx, packet, index, mark))
			return XG_REDIRECTED;
		if (!prefers_filter && (is_cut || xg_may_split(packet, mtu)) &&
		    leave_to_split(ctx, packet, index, mark))
			return XG_LEFT_TO_FILTER;
	}
	return reply_too_big(ctx, packet, mtu);
}

#endif
