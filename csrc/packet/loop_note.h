/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Defines the two notes by which the XDP program passes its result to the AF_XDP loop.
 *
 * The XDP program cannot leave the lookup to the loop, because it has the rate limits, and because
 * a frozen loop would then delay new local sessions. So a frame that waits for the loop goes to the
 * owner that its session had on arrival. No header template may change in place, because a waiting
 * note may refer to it.
 *
 * A note replaces the frame's Ethernet header, and names the outer headers. An ordinary stray's has
 * all that they depend on. The other is for fragments, oversized packets and packets with a mark.
 *
 * The frame's head is not moved up to the IP header, because that may fail if the driver leaves no
 * headroom (move_head() in bpf/lib/tunnel.h). The note gives the distance instead.
 *
 * A forged note from the network has no effect. The XDP program redirects only frames that arrived
 * as IP, and the tc program requires a secret (bpf/lib/splitting.h).
 */
#ifndef XG_LOOP_NOTE_H
#define XG_LOOP_NOTE_H

#include "packet/header_template.h"

/* The EtherTypes that identify the notes. IEEE 802 reserves them for local experiments. */
#define XG_NOTE_ETHERTYPE 0x88b5
#define XG_STRAY_ETHERTYPE 0x88b6

struct xg_note {
	__u16 template_index;
	__u16 source_port_be;	/* The session's ports, which determine the outer source port. */
	__u16 destination_port_be;
	/* The number of bytes between the note and the IP header: VLAN tags, or the outer headers
	 * of a tunnel packet. */
	__u16 gap;
	__u8 mark;		/* XG_MARK_* */
	__u8 path;		/* As in struct xg_packet. */
	__u8 reserved[2];
	__u16 ethertype_be;
} XG_UNALIGNED;

_Static_assert(sizeof(struct xg_note) == XG_ETH_LEN, "it takes an Ethernet header's place");

#define XG_NOTE_BY_ID 1	/* A QUIC connection id has named the owner. */

/* The note of a stray that is in one buffer, and fits into its path's MTU. */
struct xg_stray_note {
	/* From the lowest bit: 20 bits of xg_flow_hash(), 2 for the number of VLAN tags, and 10 for
	 * the template's index. */
	__u32 route;
	__u32 inner_sum;	/* The result of xg_sum_for(). */
	__u16 ip_len;
	__u8 tos;
	__u8 family;		/* 4 or 6, plus XG_NOTE_BY_ID. */
	__u16 ethertype_be;
} XG_UNALIGNED;

/* Writes the note over a frame's Ethernet header, unless the stray needs more than a template. */
XG_INLINE void xg_note_stray(void *frame, const void *end, const struct xg_packet *packet,
			     const struct xg_template *tmpl, __u32 index, int is_by_id)
{
	const __u32 l3_offset = packet->l3_offset, tags = (l3_offset - XG_ETH_LEN) / XG_VLAN_LEN;
	struct xg_stray_note *note = frame;
	__u32 inner_sum;

	if ((__u8 *)frame + XG_ETH_LEN > (const __u8 *)end || !tmpl->len ||
	    xg_outer_ip_len(tmpl, packet) > tmpl->mtu)
		return;
	inner_sum = xg_sum_for(tmpl, (__u8 *)frame + XG_MASKED(l3_offset, 0x1f), end, packet);
	note->route = index << 22 | tags << 20 | (xg_flow_hash(packet) & 0xfffff);
	note->inner_sum = inner_sum;
	note->ip_len = packet->ip_len;
	note->tos = packet->tos;
	note->family = packet->family | (is_by_id ? XG_NOTE_BY_ID : 0);
	note->ethertype_be = XG_BE16(XG_STRAY_ETHERTYPE);
}

#ifndef __bpf__
XG_INLINE __u32 xg_noted_template(struct xg_stray_note note)
{
	return note.route >> 22;
}

/* Writes a noted stray's outer headers, and returns by how many bytes they extend the frame at its
 * front. Returns 0 if the template is unused. */
XG_INLINE __u32 xg_encapsulate_noted(__u8 *frame, struct xg_stray_note note,
				     const struct xg_template *templates)
{
	const struct xg_template *tmpl = &templates[xg_noted_template(note)];
	const __u32 l3_offset = XG_ETH_LEN + (note.route >> 20 & 3) * XG_VLAN_LEN;
	const __u64 layout = xg_template_layout(tmpl);
	const struct xg_packet packet = {
		.ip_len = note.ip_len, .tos = note.tos, .family = note.family & ~XG_NOTE_BY_ID,
	};

#define XG_TRY_NOTED(...) \
	if (layout == XG_HEADER_LAYOUT(__VA_ARGS__)) { \
		xg_template_write(frame + l3_offset - XG_OUTER_BYTES(__VA_ARGS__), tmpl, &packet, \
				  note.route, 0, note.inner_sum, __VA_ARGS__); \
		return XG_OUTER_BYTES(__VA_ARGS__) - l3_offset; \
	}
	XG_EACH_LAYOUT(XG_TRY_NOTED)
	return 0;
}
#endif

#endif
