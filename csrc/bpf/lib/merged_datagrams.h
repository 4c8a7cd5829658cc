/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Sends the datagrams of a merged UDP packet one by one, where the kernel cannot segment it.
 *
 * The kernel can cut TCP into smaller segments, but it must keep the boundaries of datagrams
 * (bpf_skb_net_grow() in net/core/filter.c). So segmentation.h cannot send datagrams that exceed
 * the tunnel's MTU, as those of a QUIC client do if the POP has an MTU of 1500. Nor can it send a
 * packet that has kept its first datagram's checksum, as with `rx-gro-list`, because
 * __udp_gso_segment() expects the sum of the pseudo-header there.
 *
 * This code copies such a packet into a buffer, and then rewrites the skb into each datagram or
 * fragment in turn, and sends a clone of it. It computes new checksums, which hides no damage,
 * because only datagrams with a verified checksum are merged (udp4_gro_receive()).
 *
 * A single datagram that only looked merged, such as one that br_netfilter has reassembled, is
 * fragmented in the same way. It keeps its checksum, unless that is still to be computed.
 */
#ifndef XG_BPF_MERGED_DATAGRAMS_H
#define XG_BPF_MERGED_DATAGRAMS_H

#include "bpf/lib/splitting.h"

#define MERGED_DATAGRAMS_MAX 128	/* UDP_MAX_SEGMENTS of linux/udp.h */

/* Sends the previous frame, and rewrites the skb into one that has the `len` bytes of the buffer at
 * `start + at`. They are a whole datagram, or a fragment of the one at `start`. Returns 0 on
 * success. `span` holds `at` in its upper half, and `len` in its lower half. */
__noinline int write_piece(struct __sk_buff *skb, struct xg_packet *packet,
			   struct packet_buffer *buffer, __u32 start, __u32 span)
{
	struct split_datagram *split = the_split_datagram();
	/* Linux 6.1 learns only from such an addition that a length is not 0. */
	const __u64 len = XG_MASKED(span - 1, PIECE_MASK) + 1ull;
	__u32 at = span >> 16, sum = UNSUMMED;
	struct xg_template *tmpl;

	if (!packet || !buffer || !split ||
	    !(tmpl = bpf_map_lookup_elem(&templates, &split->template_index)))
		return -1;
	if (buffer->has_unsent && bpf_clone_redirect(skb, tmpl->ifindex ?: skb->ifindex, 0) < 0)
		return -1;
	buffer->has_unsent = 1;
	if (tmpl->flags & XG_TEMPLATE_SUM)
		sum = sum_bytes(buffer, start + at, len);
	if (write_headers(skb, packet, at, len, sum))
		return -1;
	return bpf_skb_store_bytes(skb, skb->len - len,
				   buffer->bytes + XG_MASKED(start + at, 0xffff), len, 0);
}

/* Writes a UDP header at `start`, over the end of the previous payload, which the skb already has.
 * Returns the id for the datagram's fragments, which is its checksum. */
static __always_inline __u16 write_udp_header(struct packet_buffer *buffer,
					      const struct xg_packet *packet, __u32 start,
					      __u32 len)
{
	struct xg_udp *udp = (void *)buffer->bytes + XG_MASKED(start, 0xffff);
	__u32 sum;

	if (buffer->keeps_checksum)
		return buffer->udp.check_be ?: bpf_get_prandom_u32();
	*udp = buffer->udp;
	udp->len_be = XG_BE16(len);
	udp->check_be = 0;
	sum = pseudo_header_sum(packet, len) + sum_bytes(buffer, start, len);
	return udp->check_be = XG_BE16((__u16)~xg_fold(sum)) ?: 0xffff;
}

/* Sends the datagram of `len` bytes whose UDP header belongs at `start`, in fragments if it exceeds
 * the MTU. Returns the number of frames, or -1 on failure. */
__noinline int send_datagram(struct __sk_buff *skb, struct xg_packet *packet,
			     struct packet_buffer *buffer, __u32 start, __u32 len)
{
	struct split_datagram *split = the_split_datagram();
	__u32 piece_len = len, frames = 0;
	struct xg_template *tmpl;
	__u16 id_be;

	if (!packet || !buffer || !split ||
	    !(tmpl = bpf_map_lookup_elem(&templates, &split->template_index)))
		return -1;
	id_be = write_udp_header(buffer, packet, start, len);
	__builtin_memcpy(&split->six, buffer->ip, XG_IPV6_LEN);
	split->udp_len = len;
	if (packet->l4_offset - XG_ETH_LEN + len > xg_inner_mtu(tmpl)) {
		piece_len = xg_split_head_len(packet, xg_inner_mtu(tmpl));
		set_fragment_id(split, packet, id_be);
	}
	for (__u32 at = 0; at < len; at += piece_len) {
		__u32 rest = len - at;

		if (++frames > XG_FRAGMENTS_MAX ||
		    write_piece(skb, packet, buffer, start,
				at << 16 | (rest < piece_len ? rest : piece_len)))
			return -1;
	}
	if (packet->family == 4) {	/* GRO merges only consecutive or equal ids. */
		struct xg_ipv4 *ip = (void *)buffer->ip;

		ip->id_be = XG_BE16(XG_BE16(ip->id_be) + 1);
	}
	return frames;
}

/* Sends all datagrams except the last frame, which stays in the skb. Returns whether any of them
 * was fragmented, or -1 on failure. */
static __always_inline int send_from_buffer(struct __sk_buff *skb, struct xg_packet *packet,
					    struct packet_buffer *buffer)
{
	const __u32 size = skb->gso_size ?: PIECE_MASK - XG_UDP_LEN;
	int is_fragmented = 0;
	__u32 start = 0;
	__u64 len;

	if (segment_len(skb, packet) > PIECE_MASK)
		return -1;
	buffer->keeps_checksum = !skb->gso_size && !is_checksum_partial(skb, packet);
	len = XG_MASKED(XG_ETH_LEN + packet->ip_len - packet->l4_offset - 1, 0xffff) + 1ull;
	if (bpf_skb_load_bytes(skb, packet->l4_offset, buffer->bytes, len) ||
	    bpf_skb_load_bytes(skb, packet->l4_offset, &buffer->udp, XG_UDP_LEN) ||
	    end_offloads(skb) || bpf_skb_load_bytes(skb, XG_ETH_LEN, buffer->ip, XG_IPV6_LEN))
		return -1;
	buffer->has_unsent = 0;
	for (int i = 0; i < MERGED_DATAGRAMS_MAX && start + XG_UDP_LEN < len; i++, start += size) {
		__u32 rest = len - start;
		int frames = send_datagram(skb, packet, buffer, start,
					   rest < XG_UDP_LEN + size ? rest : XG_UDP_LEN + size);

		if (frames < 0)
			return -1;
		is_fragmented |= frames >> 1;
	}
	return start + XG_UDP_LEN < len ? -1 : is_fragmented != 0;
}

/* Sends a merged UDP packet as the XDP program has decided. Returns the verdict. */
__noinline enum xg_verdict send_datagrams(struct __sk_buff *skb, struct xg_packet *packet)
{
	struct split_datagram *split = the_split_datagram();
	struct merged_frame *frame = the_merged_frame();
	const int has_several = skb->gso_size;
	struct packet_buffer *buffer;
	struct xg_template *tmpl;
	int is_fragmented;

	if (!packet || !split || !frame ||
	    !(tmpl = bpf_map_lookup_elem(&templates, &frame->template_index)) ||
	    remove_tags(skb, frame, tmpl) || parse_skb(skb, packet) != XG_PARSE_OK ||
	    packet->l4_offset != XG_ETH_LEN + (packet->family == 4 ? XG_IPV4_LEN : XG_IPV6_LEN) ||
	    !(buffer = take_buffer()))
		return XG_COUNT_merged_lost;
	packet->path = frame->path;
	split->template_index = frame->template_index;
	split->mark = frame->mark;
	is_fragmented = send_from_buffer(skb, packet, buffer);
	release_buffer(buffer);
	if (is_fragmented < 0)
		return XG_COUNT_merged_lost;
	if (has_several)
		count(XG_COUNT_segmented);
	bpf_redirect(tmpl->ifindex ?: skb->ifindex, 0);
	return is_fragmented ? XG_COUNT_fragmented : frame->verdict;
}

/* Returns whether a TCP packet must be cut here, and can be. The kernel shortens the segments of a
 * merged packet by the outer headers, but by no more. */
static __always_inline int needs_cut(struct __sk_buff *skb, const struct xg_packet *packet,
				     const struct xg_template *tmpl)
{
	const __u32 len = segment_len(skb, packet);
	struct xg_cut cut = {};

	return (skb->gso_size ? len > tmpl->mtu : !exceeds_device_mtu(skb, len)) &&
	       plan_cut_of_skb(skb, packet, xg_inner_mtu(tmpl), &cut);
}

/* Sends a frame that the XDP program has left to the tc program as merged. Returns the verdict. */
static __always_inline enum xg_verdict send_merged(struct __sk_buff *skb,
						   struct merged_frame *frame)
{
	struct xg_template *tmpl = bpf_map_lookup_elem(&templates, &frame->template_index);
	struct xg_packet packet = {};

	if (!tmpl || parse_skb(skb, &packet) != XG_PARSE_OK)
		return XG_COUNT_merged_lost;
	packet.path = frame->path;
	if (packet.protocol == XG_PROTO_UDP &&
	    (segment_len(skb, &packet) > xg_inner_mtu(tmpl) || !is_checksum_partial(skb, &packet)))
		return send_datagrams(skb, &packet);
	if (!needs_cut(skb, &packet, tmpl))
		return send_segments(skb, &packet, frame, tmpl);
	if (remove_tags(skb, frame, tmpl) || parse_skb(skb, &packet) != XG_PARSE_OK)
		return XG_COUNT_merged_lost;
	packet.path = frame->path;
	return send_cut(skb, &packet, tmpl, skb->gso_size || is_checksum_offloaded(skb, &packet));
}

#endif
