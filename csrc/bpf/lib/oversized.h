/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Chooses between fragmentation and an ICMP error for a packet that exceeds its path MTU.
 *
 * An XDP program cannot split one frame into two, so the AF_XDP loop does the fragmenting.
 */
#ifndef XG_BPF_OVERSIZED_H
#define XG_BPF_OVERSIZED_H

#include "bpf/lib/icmp_too_big.h"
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

/* Handles a packet that exceeds `mtu`, the size in bytes of the largest inner packet on its path.
 * Returns the verdict or REDIRECTED. */
static __always_inline int handle_too_big(struct xdp_md *ctx, const struct xg_packet *packet,
					  __u32 index, __u32 mark, __u32 mtu)
{
	void *l3 = (void *)(long)ctx->data + XG_MASKED(packet->l3_offset, 0x7ff);

	if (xg_may_fragment(l3, (void *)(long)ctx->data_end, packet, mtu) &&
	    redirect_with_note(ctx, packet, index, mark))
		return REDIRECTED;
	return reply_too_big(ctx, packet, mtu);
}

#endif
