/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Sends an oversized TCP stray in the pieces of packet/cutting.h at tc ingress, when no AF_XDP loop
 * can.
 *
 * oversized.h and merged.h explain how the segment gets here. The program copies it into a buffer,
 * rewrites the skb into each piece in turn, and sends a clone of all but the last.
 */
#ifndef XG_BPF_CUT_SEGMENTS_H
#define XG_BPF_CUT_SEGMENTS_H

#include "bpf/lib/packet_buffers.h"
#include "bpf/lib/segmentation.h"

/* Plans the cut of a parsed skb. The function is global so that the verifier checks it once. */
__noinline int plan_cut_of_skb(struct __sk_buff *skb, const struct xg_packet *packet, __u32 mtu,
			       struct xg_cut *cut)
{
	if (!packet || !cut)
		return 0;
	*cut = xg_plan_cut((void *)(long)skb->data + XG_MASKED(packet->l4_offset, 0x7ff),
			   (void *)(long)skb->data_end, packet, mtu);
	return cut->count && cut->size <= PIECE_MASK;
}

/* Writes the inner and outer headers of piece `number`. Returns the length of the outer ones, or 0
 * on failure. */
__noinline int write_cut_headers(struct packet_buffer *buffer, const struct xg_packet *packet,
				 const struct xg_template *tmpl, __u32 number)
{
	struct xg_packet piece;
	__u32 len, sum;

	if (!buffer || !packet || !tmpl)
		return 0;
	len = xg_cut_payload_len(packet, buffer->cut, number);
	sum = sum_bytes(buffer, buffer->cut.header_len + number * buffer->cut.size, len);
	__builtin_memcpy(buffer->headers, buffer->bytes, XG_CUT_HEADERS_MAX);
	xg_write_cut(buffer->headers, packet, buffer->cut, number,
		     buffer->payload_sum + (__u16)~sum);
	piece = *packet;
	piece.ip_len = buffer->cut.header_len + len;
	sum = xg_sum_for(tmpl, buffer->headers, buffer->headers + XG_CUT_HEADERS_MAX, &piece);
	return build_headers(the_merged_frame(), tmpl, &piece, sum);
}

/* Sends the previous piece, and rewrites the skb into piece `number`. Returns 0 on success. */
__noinline int write_cut(struct __sk_buff *skb, struct packet_buffer *buffer,
			 const struct xg_packet *packet, const struct xg_template *tmpl,
			 __u32 number)
{
	struct merged_frame *frame = the_merged_frame();
	__u64 outer_len, header_len, len;
	__u32 at;

	if (!buffer || !packet || !tmpl || !frame ||
	    (number && bpf_clone_redirect(skb, tmpl->ifindex ?: skb->ifindex, 0) < 0))
		return -1;
	/* Linux 6.1 learns only from such an addition that a length is not 0. */
	outer_len = XG_MASKED(write_cut_headers(buffer, packet, tmpl, number) - 1, 0xff) + 1ull;
	XG_BARRIER_VAR(outer_len);
	if (outer_len > XG_TEMPLATE_BYTES)
		return -1;
	XG_BARRIER_VAR(outer_len);
	if (bpf_skb_store_bytes(skb, 0, frame->headers, outer_len, 0))
		return -1;
	header_len = XG_MASKED(buffer->cut.header_len - 1, XG_CUT_HEADERS_MAX - 1) + 1ull;
	len = XG_MASKED(xg_cut_payload_len(packet, buffer->cut, number) - 1, PIECE_MASK) + 1ull;
	at = XG_MASKED(header_len + number * buffer->cut.size, 0xffff);
	return bpf_skb_change_tail(skb, outer_len + header_len + len, 0) ||
	       bpf_skb_store_bytes(skb, outer_len, buffer->headers, header_len, 0) ||
	       bpf_skb_store_bytes(skb, outer_len + header_len, buffer->bytes + at, len, 0);
}

/* Returns whether the kernel has left a segment's checksum to the NIC. The field is not enough,
 * because a damaged segment may have the same value. But only such an skb ignores an update that
 * does not concern the pseudo-header (inet_proto_csum_replace4()). */
static __always_inline int is_checksum_offloaded(struct __sk_buff *skb,
						 const struct xg_packet *packet)
{
	const __u32 at = packet->l4_offset + offsetof(struct xg_tcp, check_be);
	__u16 before, after;

	return is_checksum_partial(skb, packet) && !bpf_skb_load_bytes(skb, at, &before, 2) &&
	       !bpf_l4_csum_replace(skb, at, 0, 1, 2) && !bpf_skb_load_bytes(skb, at, &after, 2) &&
	       !bpf_skb_store_bytes(skb, at, &before, 2, 0) && after == before;
}

/* Returns the sum of the payload that the checksum field stands for. Where the checksum is
 * offloaded, that is the sum which would make the field right, so the pieces get new checksums. */
static __always_inline __u32 payload_sum(struct packet_buffer *buffer,
					 const struct xg_packet *packet, int is_offloaded)
{
	const __u32 tcp_at = packet->l4_offset - XG_ETH_LEN, header_len = buffer->cut.header_len;

	if (!is_offloaded)
		return sum_bytes(buffer, header_len, packet->ip_len - header_len);
	return (__u16)~xg_fold(pseudo_header_sum(packet, packet->ip_len - tcp_at) +
			       sum_bytes(buffer, tcp_at, header_len - tcp_at));
}

/* Sends all pieces except the last, which stays in the skb. Returns 0 on success. */
static __always_inline int write_cuts(struct __sk_buff *skb, struct packet_buffer *buffer,
				      const struct xg_packet *packet,
				      const struct xg_template *tmpl, int is_offloaded)
{
	if (bpf_skb_load_bytes(skb, XG_ETH_LEN, buffer->bytes,
			       XG_MASKED(packet->ip_len - 1, 0xffff) + 1ull) ||
	    (is_offloaded && end_offloads(skb)) ||
	    /* write_cut() stores the outer headers before it sets the length. */
	    (skb->len < XG_TEMPLATE_BYTES && bpf_skb_change_tail(skb, XG_TEMPLATE_BYTES, 0)))
		return -1;
	buffer->payload_sum = payload_sum(buffer, packet, is_offloaded);
	for (__u32 number = 0; number < XG_FRAGMENTS_MAX && number < buffer->cut.count; number++)
		if (write_cut(skb, buffer, packet, tmpl, number))
			return -1;
	return 0;
}

/* Sends an untagged segment in pieces, with the mark of this CPU's merged_frame, and returns the
 * verdict. `is_offloaded` means that the kernel has merged the packet, or that its checksum is
 * still to be computed. */
__noinline enum xg_verdict send_cut(struct __sk_buff *skb, const struct xg_packet *packet,
				    const struct xg_template *tmpl, int is_offloaded)
{
	struct packet_buffer *buffer;
	int has_failed;

	if (!packet || !tmpl)
		return XG_COUNT_too_big;
	if (!(buffer = take_buffer()))
		return XG_COUNT_too_big;
	has_failed = !plan_cut_of_skb(skb, packet, xg_inner_mtu(tmpl), &buffer->cut) ||
		     write_cuts(skb, buffer, packet, tmpl, is_offloaded);
	release_buffer(buffer);
	if (has_failed)
		return XG_COUNT_too_big;
	bpf_redirect(tmpl->ifindex ?: skb->ifindex, 0);
	return XG_COUNT_fragmented;
}

#endif
