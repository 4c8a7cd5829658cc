/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Cuts a TCP segment that exceeds its path MTU into shorter segments.
 *
 * The client's own NIC might have cut it in the same way, so the owner has nothing to reassemble,
 * and the client needs no ICMP error. Each piece repeats the IP and TCP headers with all options.
 * The pieces have equal lengths and consecutive IPv4 ids, so that the owner's GRO can merge them
 * (tcp_gro_receive(), inet_gro_flush()).
 *
 * The checksums are updated, not recomputed (RFC 1624). Each piece of a damaged segment is then
 * wrong by as much as the segment was, and the owner drops all of them.
 *
 * The functions are pure. The forwarder and the tc program (bpf/lib/cut_segments.h) share them.
 */
#ifndef XG_CUTTING_H
#define XG_CUTTING_H

#include "packet/header_template.h"

#define XG_OPTION_END 0
#define XG_OPTION_NOP 1
#define XG_TCP_OPTION_MD5 19
#define XG_TCP_OPTION_AO 29
#define XG_TCP_OPTIONS_MAX 40u
#define XG_TCP_URG 0x20

/* The longest IP and TCP headers of a piece. It has room for all IPv4 and TCP options. */
#define XG_CUT_HEADERS_MAX 128u
/* The most pieces or fragments per packet, which limits the cost of one packet. This is enough for
 * 64 KiB at an MTU of 1200. */
#define XG_FRAGMENTS_MAX 64u

struct xg_cut {
	__u8 count;		/* The number of pieces, or 0 if the segment cannot be cut. */
	__u8 header_len;	/* The length of the IP and TCP headers. */
	__u16 size;		/* The payload of each piece but the last. It is even. */
};

/* Returns whether a TCP header of `len` bytes has a signature, or extends past `end`. */
XG_INLINE int xg_may_be_signed(const __u8 *tcp, const void *end, __u32 len)
{
	__u32 next = XG_TCP_LEN;

	/* A loop over all offsets has fewer states for the verifier than one that skips. */
	for (__u32 at = XG_TCP_LEN; at < XG_TCP_LEN + XG_TCP_OPTIONS_MAX - 1; at++) {
		if (at + 1 >= len)
			break;
		if ((const void *)(tcp + at + 2) > end)
			return 1;
		if (at != next)
			continue;
		if (tcp[at] == XG_OPTION_END)
			break;
		if (tcp[at] == XG_TCP_OPTION_MD5 || tcp[at] == XG_TCP_OPTION_AO)
			return 1;
		next += tcp[at] == XG_OPTION_NOP ? 1 : tcp[at + 1];
	}
	return 0;
}

/* Plans the pieces of at most `mtu` bytes for a longer packet, whose transport header is at `l4`.
 * A SYN or a reset cannot be cut, because the flag belongs to one sequence number. */
XG_INLINE struct xg_cut xg_plan_cut(const __u8 *l4, const void *end, const struct xg_packet *packet,
				    __u32 mtu)
{
	const struct xg_tcp *tcp = (const void *)l4;
	const struct xg_cut none = { .count = 0 };
	__u32 tcp_len, header_len, payload, room, count;

	if (packet->protocol != XG_PROTO_TCP || packet->fragment || packet->is_error ||
	    (packet->tcp_flags & (XG_TCP_SYN | XG_TCP_RST)) || (const void *)(tcp + 1) > end)
		return none;
	tcp_len = (tcp->data_offset >> 4) * 4u;
	header_len = packet->l4_offset - packet->l3_offset + tcp_len;
	if (tcp_len < XG_TCP_LEN || header_len > XG_CUT_HEADERS_MAX || header_len + 2 > mtu ||
	    packet->ip_len <= mtu || xg_may_be_signed(l4, end, tcp_len))
		return none;
	payload = packet->ip_len - header_len;
	room = (mtu - header_len) & ~1u;
	count = (payload + room - 1) / room;
	if (count > XG_FRAGMENTS_MAX)
		return none;
	return (struct xg_cut){ count, header_len, ((payload + count - 1) / count + 1) & ~1u };
}

/* Returns the length of the payload of piece `number`. */
XG_INLINE __u32 xg_cut_payload_len(const struct xg_packet *packet, struct xg_cut cut, __u32 number)
{
	const __u32 rest = packet->ip_len - cut.header_len - number * cut.size;

	return rest < cut.size ? rest : cut.size;
}

XG_INLINE __u32 xg_load16(const __u8 *at)
{
	return (__u32)at[0] << 8 | at[1];
}

/* Replaces a 16-bit field, and returns what that adds to a one's-complement sum. */
XG_INLINE __u32 xg_replace16(__u8 *at, __u16 value)
{
	const __u16 old = xg_load16(at);

	at[0] = value >> 8;
	at[1] = (__u8)value;
	return value + (__u16)~old;
}

/* Updates the checksum at `at` for bytes whose sum has grown by `added` (RFC 1624, equation 3). */
XG_INLINE void xg_update_checksum(__u8 *at, __u32 added)
{
	xg_replace16(at, ~xg_fold((__u16)~xg_load16(at) + added));
}

/* Moves a TCP header's sequence number forward by `at` bytes, and returns what that adds to its
 * sum. CWR stays on each piece, because with Accurate ECN it is a bit of a counter. */
XG_INLINE __u32 xg_advance_tcp(__u8 *tcp, const struct xg_packet *packet, __u32 at, int is_last)
{
	const __u32 seq = packet->seq + at, urgent = xg_load16(tcp + 18);
	__u32 cleared = is_last ? 0 : XG_TCP_FIN | XG_TCP_PSH;
	__u32 added = xg_replace16(tcp + 4, seq >> 16) + xg_replace16(tcp + 6, seq);

	if (at && (packet->tcp_flags & XG_TCP_URG)) {
		added += xg_replace16(tcp + 18, urgent > at ? urgent - at : 0);
		cleared |= urgent > at ? 0 : XG_TCP_URG;
	}
	return added + xg_replace16(tcp + 12, xg_load16(tcp + 12) & ~cleared);
}

/* Turns a copy of the segment's headers at `l3` into those of piece `number`. `omitted` is the
 * one's-complement sum of the payload that the piece does not carry, in host order. */
XG_INLINE void xg_write_cut(__u8 *l3, const struct xg_packet *packet, struct xg_cut cut,
			    __u32 number, __u32 omitted)
{
	const __u32 len = cut.header_len + xg_cut_payload_len(packet, cut, number);
	__u8 *tcp = l3 + XG_MASKED(packet->l4_offset - packet->l3_offset, XG_CUT_HEADERS_MAX - 1);
	__u32 added = xg_advance_tcp(tcp, packet, number * cut.size, number + 1 == cut.count);

	/* The pseudo-header's length falls by as much as the IP length. */
	xg_update_checksum(tcp + 16, added + (__u16)~xg_fold(omitted + packet->ip_len - len));
	if (packet->family == 6) {
		xg_replace16(l3 + 4, len - XG_IPV6_LEN);
		return;
	}
	added = xg_replace16(l3 + 2, len);
	added += xg_replace16(l3 + 4, xg_load16(l3 + 4) * cut.count + number);
	xg_update_checksum(l3 + 10, added);
}

#endif
