/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Sends an oversized UDP stray in two fragments at tc ingress, when no AF_XDP loop can.
 *
 * oversized.h explains how the datagram gets here. The fragments are those of packet/fragmenting.h.
 * The program saves the datagram's tail, sends a clone of the shortened packet, and then rewrites
 * the packet into the second fragment.
 */
#ifndef XG_BPF_SPLITTING_H
#define XG_BPF_SPLITTING_H

#include "bpf/lib/cut_segments.h"
#include "bpf/lib/oversized.h"

#define IPV6_HEADERS_LEN (XG_IPV6_LEN + XG_FRAGMENT_HEADER)
#define UNSUMMED (1u << 31)	/* This stands for a sum if the outer UDP checksum stays 0. */

struct split_datagram {
	union {
		struct xg_ipv4 four;
		struct {
			struct xg_ipv6 six;
			__u16 fragment_be[4];
		};
	};
	__u8 tail[XG_SPLIT_TAIL_MAX];
	__u32 template_index;
	__u32 mark;
	__u32 udp_len;	/* The length of the whole datagram, with its UDP header. */
};

struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct split_datagram);
} split_datagrams SEC(".maps");

static __always_inline struct split_datagram *the_split_datagram(void)
{
	__u32 zero = 0;

	return bpf_map_lookup_elem(&split_datagrams, &zero);
}

/* Writes the outer headers and the IP header in front of `len` bytes of the datagram, whose sum is
 * `sum`, and cuts the frame behind them. `at` is their offset in the datagram. They are a fragment
 * unless they are all of it. Returns 0 on success. The function is global so that the verifier
 * checks it once. */
__noinline int write_headers(struct __sk_buff *skb, struct xg_packet *packet, __u32 at, __u32 len,
			     __u32 sum)
{
	struct split_datagram *split = the_split_datagram();
	struct merged_frame *frame = the_merged_frame();
	struct xg_template *tmpl;
	__u64 outer_len, ip_len = IPV6_HEADERS_LEN;
	int has_more;

	if (!split || !packet || !frame ||
	    !(tmpl = bpf_map_lookup_elem(&templates, &split->template_index)))
		return -1;
	has_more = at + len < split->udp_len;
	if (packet->family == 4) {
		ip_len = XG_IPV4_LEN;
		split->four.total_len_be = XG_BE16(XG_IPV4_LEN + len);
		if (at || has_more)
			split->four.fragment_be = XG_BE16(at / 8 | (has_more ? XG_IPV4_MF : 0));
		split->four.check_be = 0;
		split->four.check_be = ~XG_BE16(sum_of(split, XG_IPV4_LEN));
	} else if (at || has_more) {
		split->six.payload_len_be = XG_BE16(XG_FRAGMENT_HEADER + len);
		split->fragment_be[1] = XG_BE16(at | has_more);
		sum += sum_of(split, IPV6_HEADERS_LEN);
	} else {
		ip_len = XG_IPV6_LEN;
		split->six.payload_len_be = XG_BE16(len);
		sum += sum_of(split, XG_IPV6_LEN);
	}
	packet->ip_len = ip_len + len;
	frame->mark = split->mark;
	outer_len = build_headers(frame, tmpl, packet, sum >= UNSUMMED ? XG_NO_SUM : sum);
	XG_BARRIER_VAR(outer_len);
	if (outer_len > XG_TEMPLATE_BYTES)
		return -1;
	XG_BARRIER_VAR(outer_len);
	return outer_len < XG_ETH_LEN || bpf_skb_change_tail(skb, outer_len + ip_len + len, 0) ||
	       bpf_skb_store_bytes(skb, 0, frame->headers, outer_len, 0) ||
	       bpf_skb_store_bytes(skb, outer_len, split, ip_len, 0);
}

/* Gives the IP header the fragment id of xg_write_fragment(). */
static __always_inline void set_fragment_id(struct split_datagram *split,
					    const struct xg_packet *packet, __u16 id_be)
{
	if (packet->family == 6) {
		split->six.next_header = XG_IPV6_FRAGMENT;
		split->fragment_be[0] = XG_BE16(XG_PROTO_UDP << 8);
		split->fragment_be[2] = packet->source_port_be;
		split->fragment_be[3] = id_be;
	} else if (split->four.fragment_be) {
		split->four.id_be = id_be;
	}
}

/* Reads the IP header. Returns the sum of the UDP header and payload, which is the complement of
 * the pseudo-header's, or -1 on failure. */
static __always_inline int begin_split(struct __sk_buff *skb, struct split_datagram *split,
				       const struct xg_packet *packet, __u16 id_be)
{
	if (bpf_skb_load_bytes(skb, XG_ETH_LEN, split, XG_IPV6_LEN) ||
	    (packet->family == 4 && sum_of(split, XG_IPV4_LEN) != 0xffff))
		return -1;
	set_fragment_id(split, packet, id_be);
	split->udp_len = packet->ip_len - (packet->l4_offset - XG_ETH_LEN);
	return (__u16)~xg_fold(pseudo_header_sum(packet, split->udp_len));
}

/* Sends the datagram behind a valid note, and returns the verdict. The function is global so that
 * the verifier checks it once. */
__noinline enum xg_verdict send_split(struct __sk_buff *skb, struct xg_packet *packet, __u32 index,
				      __u32 mark)
{
	__u32 head_len, head_sum, tail_sum, payload_at;
	struct split_datagram *split = the_split_datagram();
	struct xg_template *tmpl = bpf_map_lookup_elem(&templates, &index);
	__u16 check_be;
	__u64 tail_len;
	int sum;

	if (!split || !tmpl || !packet ||
	    bpf_skb_load_bytes(skb, packet->l4_offset + 6, &check_be, sizeof(check_be)))
		return XG_COUNT_too_big;
	*split = (struct split_datagram){ .template_index = index, .mark = mark };
	head_len = xg_split_head_len(packet, xg_inner_mtu(tmpl));
	tail_len = XG_MASKED(XG_ETH_LEN + packet->ip_len - packet->l4_offset - head_len - 1,
			     XG_SPLIT_TAIL_MAX - 1) + 1ull;
	sum = begin_split(skb, split, packet, check_be ?: bpf_get_prandom_u32());
	if (sum < 0 || bpf_skb_load_bytes(skb, packet->l4_offset + head_len, split->tail, tail_len))
		return XG_COUNT_too_big;
	tail_sum = sum_of(split->tail, XG_SPLIT_TAIL_MAX);
	head_sum = sum + (__u16)~tail_sum;
	if (!check_be || !(tmpl->flags & XG_TEMPLATE_SUM))
		head_sum = tail_sum = UNSUMMED;
	payload_at = tmpl->len + (packet->family == 4 ? XG_IPV4_LEN : IPV6_HEADERS_LEN);
	index = tmpl->ifindex ?: skb->ifindex;
	/* A tag that the NIC has stripped is removed, because the template has its own. */
	if (bpf_skb_vlan_pop(skb) || bpf_skb_change_head(skb, payload_at - packet->l4_offset, 0) ||
	    write_headers(skb, packet, 0, head_len, head_sum) ||
	    bpf_clone_redirect(skb, index, 0) < 0 ||
	    write_headers(skb, packet, head_len, tail_len, tail_sum) ||
	    bpf_skb_store_bytes(skb, payload_at, split->tail, tail_len, 0))
		return XG_COUNT_too_big;
	bpf_redirect(index, 0);
	return XG_COUNT_fragmented;
}

/* Handles a frame with a note's EtherType. Returns XG_NO_VERDICT if it is from the wire. */
static __always_inline enum xg_verdict split_if_noted(struct __sk_buff *skb)
{
	struct merged_frame *frame = the_merged_frame();
	struct xg_packet packet = {};
	struct split_note note;
	__u32 index;

	if (bpf_skb_load_bytes(skb, 0, &note, sizeof(note)) || note.secret != split_secret() ||
	    !note.secret || !frame || bpf_skb_pull_data(skb, skb->len) ||
	    bpf_skb_store_bytes(skb, MACS_LEN, &(__u16){ XG_BE16(note.is_ipv6 ?
				XG_ETHERTYPE_IPV6 : XG_ETHERTYPE_IPV4) }, sizeof(__u16), 0) ||
	    parse_skb(skb, &packet) != XG_PARSE_OK)
		return XG_NO_VERDICT;
	confirm_note(note.device);
	index = note.template_index;
	if (packet.protocol == XG_PROTO_UDP)
		return send_split(skb, &packet, index, note.mark);
	packet.path = note.path;
	frame->mark = note.mark;
	/* A tag that the NIC has stripped is removed, because the template has its own. */
	if (bpf_skb_vlan_pop(skb))
		return XG_COUNT_too_big;
	return send_cut(skb, &packet, bpf_map_lookup_elem(&templates, &index), 0);
}

#endif
