/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Makes the firewall see a packet that was decapsulated on a bridge as the client's own.
 *
 * With br_netfilter, conntrack and NAT process a frame on the bridge's port, before the bridge's
 * XDP program runs (br_nf_pre_routing()). The client's packet would keep the tunnel packet's
 * conntrack entry, so a stateful firewall would drop it. The tc ingress filter therefore sends it
 * to the bridge's ingress once more, which clears that state (skb_scrub_packet()). Generic XDP
 * skips a packet that was redirected so (netif_receive_generic_xdp()).
 */
#ifndef XG_BPF_BRIDGE_H
#define XG_BPF_BRIDGE_H

#include "bpf/lib/merged.h"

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
	frame->is_decapsulated = 0;
	return 1;
}

#endif
