/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Recognizes merged packets in generic XDP mode, and leaves their encapsulation to a tc filter.
 *
 * A generic XDP program disables GRO only on its own device (netif_elide_gro()). The ports of a
 * bond, the virtual function below hv_netvsc, or a hypervisor still merge a client's segments into
 * packets of up to 64 KiB, which have no valid checksum. They also merge datagrams, for any port
 * whose local socket has UDP_GRO (udp_gro_receive()). Neither XDP nor an AF_XDP loop can send such
 * a packet:
 *
 *   - generic_xdp_tx() gives it to the driver as a packet to be segmented, whatever headers the
 *     program has written.
 *   - Before Linux 6.6, an AF_XDP socket receives no frame above a page (__xsk_rcv()).
 *   - Neither sees the size of the segments, or whether the kernel has verified their checksums.
 *
 * So the XDP program only chooses the outer headers, records its choice for this CPU, and passes
 * the frame. The tc ingress filter runs next, in the same call of __netif_receive_skb_core(). It
 * encapsulates the packet, and the kernel segments it on the way out (segmentation.h), or the
 * filter does so itself (merged_datagrams.h).
 *
 * If the filter does not run, the local stack must not reset the client. So the frame gets MAC
 * addresses for which IP (ip_rcv_core()) and bridges (br_handle_frame()) drop it.
 */
#ifndef XG_BPF_MERGED_H
#define XG_BPF_MERGED_H

#include "bpf/lib/maps.h"
#include "bpf/lib/vlan.h"
#include "packet/too_big.h"

/* The size of the largest packet that a client on the Internet sends. */
#define CLIENT_MTU 1500u
#define MACS_LEN 12
/* The destination 00:00:00:00:00:01, read as a word together with the start of a source of zero. */
#define MACS_FOR_FILTER (1ull << 40)

/* The indexes of the devices on which the XDP program runs in generic mode, followed by zeros. */
struct generic_devices {
	__u32 indexes[XG_UPLINKS];
	__u32 bridges[XG_UPLINKS];	/* The indexes of the bridges among them (bridge.h). */
	__u64 split_secret;	/* This is 0 unless all uplinks have the filter (oversized.h). */
	__u64 has_flooded_veth;	/* A veth in native mode receives the flood group's packets. */
	__u64 flood_ns;		/* When the first unconfirmed flood came (filter_watch.h), or 0. */
};

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct generic_devices);
} generic_devices SEC(".maps");

/* The XDP program's decision for the frame that is on its way to the tc filter. */
struct merged_frame {
	__u8 headers[XG_TEMPLATE_BYTES];	/* The filter builds the outer headers here. */
	__u8 macs[MACS_LEN];			/* The frame's original MAC addresses. */
	__u32 template_index;
	__u32 verdict;
	__u8 mark;
	__u8 path;
	__u8 is_tagged;		/* The XDP program saw a VLAN tag in the frame. */
	__u8 is_pending;	/* The filter has not received the frame yet. */
	__u16 is_decapsulated;	/* The frame is not a merged one, but needs bridge.h. */
	__u16 is_awaited;	/* Such a frame has left XDP (filter_watch.h). */
};

struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct merged_frame);
} merged_frames SEC(".maps");

static __always_inline struct generic_devices *the_generic_devices(void)
{
	__u32 zero = 0;

	return bpf_map_lookup_elem(&generic_devices, &zero);
}

static __always_inline int has_generic_devices(void)
{
	const struct generic_devices *devices = the_generic_devices();

	return devices && devices->indexes[0];
}

static __always_inline int is_listed(const __u32 indexes[XG_UPLINKS], __u32 ifindex)
{
	for (int i = 0; i < XG_UPLINKS; i++)
		if (indexes[i] == ifindex)
			return 1;
	return 0;
}

static __always_inline struct merged_frame *the_merged_frame(void)
{
	__u32 zero = 0;

	return bpf_map_lookup_elem(&merged_frames, &zero);
}

/* Returns whether the checksum field holds only the sum of the pseudo-header, as GRO leaves it
 * (tcp4_gro_complete(), udp4_gro_complete()). That is also true of one valid packet in 65,535. */
static __always_inline int has_partial_checksum(const void *data, const void *end,
						const struct xg_packet *packet)
{
	const __u32 at = packet->protocol == XG_PROTO_TCP ? offsetof(struct xg_tcp, check_be) :
							    offsetof(struct xg_udp, check_be);
	const __u16 *check_be = data + XG_MASKED(packet->l4_offset + at, 0x7ff);
	__u32 l4_len = packet->ip_len - (packet->l4_offset - packet->l3_offset);
	__u64 sum = XG_BE16(l4_len) + XG_BE16(packet->protocol);

	if ((const void *)(check_be + 1) > end)
		return 0;
	/* The prefix of a v4-mapped address adds 0xffff, which is zero in one's complement. */
	for (int i = 0; i < 4; i++)
		sum += (__u64)packet->source_be[i] + packet->destination_be[i];
	return (*check_be ^ xg_checksum(sum)) == 0xffff;
}

static __always_inline int exceeds_device_mtu(void *ctx, __u32 ip_len)
{
	return bpf_check_mtu(ctx, 0, &ip_len, 0, 0) == BPF_MTU_CHK_RET_FRAG_NEEDED;
}

/* Implements is_merged(). Some hypervisors leave the first segment's checksum in a merged packet,
 * so that only its length shows it. The function is global so that the verifier checks it once. */
__noinline int looks_merged(struct xdp_md *ctx, const struct xg_packet *packet,
			    const struct generic_devices *devices)
{
	if (!packet || !devices || packet->is_error || packet->fragment ||
	    packet->l3_offset > XG_L2_MAX)
		return 0;
	if (!has_partial_checksum((void *)(long)ctx->data, (void *)(long)ctx->data_end, packet) &&
	    (packet->ip_len <= CLIENT_MTU || !exceeds_device_mtu(ctx, packet->ip_len)))
		return 0;
	return is_listed(devices->indexes, ctx->ingress_ifindex);
}

/* Returns whether a client's packet may be a merged one. A host in native mode skips the call,
 * which would add a tenth to the cost of a stray. */
static __always_inline int is_merged(struct xdp_md *ctx, const struct xg_packet *packet)
{
	const struct generic_devices *devices = the_generic_devices();

	return devices && devices->indexes[0] && looks_merged(ctx, packet, devices);
}

/* Prepares the frame for the tc filter, which will send it with template `index`. Returns true on
 * success, and the program must then return XDP_PASS.
 *
 * It fails once after each frame that the filter has missed. So a valid segment that only looks
 * merged is still forwarded when the client retransmits it. */
__noinline int leave_to_filter(struct xdp_md *ctx, const struct xg_packet *packet, __u32 index,
			       __u8 mark, enum xg_verdict verdict)
{
	struct merged_frame *frame = the_merged_frame();
	void *data = (void *)(long)ctx->data;

	if (!frame || !packet || data + MACS_LEN > (void *)(long)ctx->data_end)
		return 0;
	if (frame->is_pending) {
		frame->is_pending = 0;
		count_verdict(XG_COUNT_merged_lost);
		return 0;
	}
	__builtin_memcpy(frame->macs, data, MACS_LEN);
	frame->template_index = index;
	frame->verdict = verdict;
	frame->mark = mark;
	frame->path = packet->path;
	frame->is_tagged = packet->l3_offset > XG_ETH_LEN;
	frame->is_pending = 1;
	*(__u64 *)data = MACS_FOR_FILTER;
	*(__u32 *)(data + 8) = 0;
	return 1;
}

#endif
