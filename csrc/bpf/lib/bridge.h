/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Makes the firewall see a packet that was decapsulated on a bridge as the client's own.
 *
 * With br_netfilter, conntrack and NAT process a frame on the bridge's port, before the bridge's
 * XDP program runs (br_nf_pre_routing()). The client's packet would keep the tunnel packet's
 * conntrack entry, so a stateful firewall would drop it. The tc ingress filter therefore sends it
 * to the bridge's ingress once more, which clears that state (skb_scrub_packet()).
 *
 * Generic XDP then runs on the packet again. Without its tunnel headers it looks like a client's,
 * and could circle between two hosts. So the filter marks it by its source MAC address.
 */
#ifndef XG_BPF_BRIDGE_H
#define XG_BPF_BRIDGE_H

#include <linux/pkt_cls.h>

#include "bpf/lib/merged.h"

/* The first four bytes of that address. It is a group address, which a bridge accepts from no port
 * as a source (br_handle_frame()). */
#define REINJECTED_BE XG_BE32(0x03786772)
#define SOURCE_MAC_AT 6

/* Leaves a note for the tc filter if the frame has arrived on a bridge. */
static __always_inline void note_decapsulation(struct xdp_md *ctx)
{
	const struct generic_devices *devices = the_generic_devices();
	struct merged_frame *frame;

	if (devices && devices->bridges[0] && is_listed(devices->bridges, ctx->ingress_ifindex) &&
	    (frame = the_merged_frame()))
		frame->is_decapsulated = 1;
}

/* Returns whether the filter has a packet that note_decapsulation() was called for. */
static __always_inline int take_decapsulation(void)
{
	struct merged_frame *frame = the_merged_frame();

	if (!frame || !frame->is_decapsulated)
		return 0;
	frame->is_decapsulated = frame->is_awaited = 0;
	return 1;
}

static __always_inline int reinject(struct __sk_buff *skb)
{
	__u32 mark_be = REINJECTED_BE;

	if (bpf_skb_store_bytes(skb, SOURCE_MAC_AT, &mark_be, sizeof(mark_be), 0))
		return TC_ACT_SHOT;
	return bpf_redirect(skb->ifindex, BPF_F_INGRESS);
}

static __always_inline int is_reinjected(struct xdp_md *ctx)
{
	const __u32 *mark_be = (void *)(long)ctx->data + SOURCE_MAC_AT;

	return (void *)(mark_be + 1) <= (void *)(long)ctx->data_end && *mark_be == REINJECTED_BE;
}

#endif
