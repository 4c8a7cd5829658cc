/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Gives each frame that the XDP program sends on a VLAN exactly one tag.
 *
 * The received frame may lack its tag: mlx5, ice, i40e, ixgbe, bnxt, igb and other NICs remove it,
 * and so does the kernel on the port of a bond or a bridge (skb_vlan_untag()). In native mode the
 * tag is then gone, and a reply that is written in place needs a new one. In generic mode the
 * kernel keeps it beside the frame, and inserts it again on transmission (generic_xdp_tx() in
 * net/core/dev.c). The header template's own tag would then be a second one.
 */
#ifndef XG_BPF_VLAN_H
#define XG_BPF_VLAN_H

#include "bpf/lib/maps.h"
#include "packet/vlan_tag.h"

#define XG_UPLINKS 64
#define XG_VLAN_KEPT 0x10000u	/* Added to a VLAN id if the kernel keeps the removed tags. */

/* Maps the index of a receiving device to the VLAN id of the interface on that device. A host with
 * only one interface uses key 0, which matches every device, because the frames may arrive through
 * any port of a bond. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, XG_UPLINKS);
	__type(key, __u32);
	__type(value, __u32);
} uplink_vlans SEC(".maps");

static __always_inline int is_untagged(struct xdp_md *ctx)
{
	return xg_is_untagged((void *)(long)ctx->data, (void *)(long)ctx->data_end);
}

static __always_inline long add_tag(struct xdp_md *ctx, __u16 id)
{
	return bpf_xdp_adjust_head(ctx, -XG_VLAN_LEN) ||
	       xg_put_tag((void *)(long)ctx->data, (void *)(long)ctx->data_end, id);
}

/* Removes the frame's tag if it has this id. Returns 0, or nonzero on failure. */
static __always_inline long remove_tag(struct xdp_md *ctx, __u16 id)
{
	__u32 *words = (void *)(long)ctx->data;

	if ((void *)(words + 4) > (void *)(long)ctx->data_end ||
	    words[3] != XG_BE32((__u32)XG_ETHERTYPE_VLAN << 16 | id))
		return 0;
	for (int i = 3; i > 0; i--)
		words[i] = words[i - 1];
	return bpf_xdp_adjust_head(ctx, XG_VLAN_LEN);
}

/* Corrects the tag of a reply or an encapsulated packet whose frame arrived without one. Returns
 * `verdict`, or the verdict for a failure. */
__noinline enum xg_verdict adjust_tag(struct xdp_md *ctx, enum xg_verdict verdict)
{
	__u32 key = 0, *vlan = bpf_map_lookup_elem(&uplink_vlans, &key);

	if (!vlan) {
		key = ctx->ingress_ifindex;
		vlan = bpf_map_lookup_elem(&uplink_vlans, &key);
	}
	if (!vlan)
		return verdict;
	if (*vlan & XG_VLAN_KEPT)
		return remove_tag(ctx, (__u16)*vlan) ? XG_COUNT_no_headroom : verdict;
	return is_untagged(ctx) && add_tag(ctx, (__u16)*vlan) ? XG_COUNT_no_headroom : verdict;
}

/* Applies adjust_tag() to a finished frame that needs it. `l2_len` is that of the received frame.
 * A call from a deeper function than the entry point would exceed the stack of Linux 6.1. */
static __always_inline enum xg_verdict with_one_tag(struct xdp_md *ctx, __u16 l2_len,
						    enum xg_verdict verdict)
{
	const int is_reply =
		verdict == XG_COUNT_probe_answered || verdict == XG_COUNT_too_big_answered;

	return l2_len == XG_ETH_LEN && (is_reply || !is_untagged(ctx)) ? adjust_tag(ctx, verdict) :
									 verdict;
}

#endif
