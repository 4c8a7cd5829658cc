/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Reads a UDP datagram from an Ethernet frame, and writes a reply with a given header.
 *
 * An AF_XDP socket bypasses the stack, so the checks of the stack are made here.
 */
#ifndef XG_UDP_FRAME_H
#define XG_UDP_FRAME_H

#include <string.h>

#include "raw/raw_send.h"
#include "packet/packet_parse.h"

/* Where a datagram is sent. An IPv4 address is followed by zeros. If `local` is all zeros, the
 * route selects the source address. */
struct xg_udp_ends {
	__u8 local[16];
	__u8 remote[16];
	__u64 neighbour;	/* The MAC address that has delivered a frame, or 0. */
	__u32 ifindex;		/* The interface on which the stack has received it, or 0. */
	__u32 scope;		/* The interface of a link-local `remote`, or 0. */
	__u16 local_port;
	__u16 remote_port;
	__u8 address_len;
	__u8 is_broadcast;	/* `local` is a broadcast address, which cannot be a source. */
};

static inline int xg_family(__u32 address_len)
{
	return address_len == 4 ? AF_INET : AF_INET6;
}

/* Copies an address. A call of memcpy() with a variable length would cost more than the copy. */
static inline void xg_copy_address(__u8 *to, const __u8 *from, __u32 len)
{
	if (len == 4)
		memcpy(to, from, 4);
	else
		memcpy(to, from, 16);
}

/* Adds bytes to an Internet checksum (RFC 1071). Two sums let the CPU add two words at once. */
static inline __u32 xg_sum_bytes(const __u8 *data, size_t len, __u64 sum)
{
	__u8 last[2] = { len & 1 ? data[len - 1] : 0, 0 };
	__u64 word, high = 0;
	__u16 half;

	for (; len >= sizeof(word); data += sizeof(word), len -= sizeof(word)) {
		memcpy(&word, data, sizeof(word));
		sum += (__u32)word;
		high += word >> 32;
	}
	for (; len >= sizeof(half); data += sizeof(half), len -= sizeof(half)) {
		memcpy(&half, data, sizeof(half));
		sum += half;
	}
	memcpy(&half, last, sizeof(half));
	sum += high + half;
	return (sum & 0xffff) + (sum >> 16 & 0xffff) + (sum >> 32);
}

static inline __u32 xg_pseudo_header_sum(const struct xg_udp_ends *ends, __u16 udp_len)
{
	__u32 sum = XG_BE16(XG_PROTO_UDP) + XG_BE16(udp_len);

	sum = xg_sum_bytes(ends->local, ends->address_len, sum);
	return xg_sum_bytes(ends->remote, ends->address_len, sum);
}

/* Returns whether a datagram's checksum is right. Only IPv4 may omit it (RFC 768, RFC 8200 8.1). A
 * local sender with checksum offload, as on a veth, leaves the pseudo-header's sum in the field
 * (udp4_hwcsum() in net/ipv4/udp.c). */
static inline int xg_has_valid_checksum(const struct xg_udp *udp, const struct xg_udp_ends *ends)
{
	__u16 len = XG_BE16(udp->len_be);
	__u32 pseudo = xg_pseudo_header_sum(ends, len);

	if (!udp->check_be)
		return ends->address_len == 4;
	return (udp->check_be ^ xg_fold_sum(pseudo)) == 0xffff ||
	       !xg_fold_sum(xg_sum_bytes((const __u8 *)udp, len, pseudo));
}

/* Returns the payload of a frame's datagram, and fills `ends`, which the caller has zeroed, for a
 * reply. Returns NULL if the frame is damaged, or if a reply would go to a group. */
static inline const __u8 *xg_read_datagram(const __u8 *frame, __u32 len, struct xg_udp_ends *ends,
					   __u32 *payload_len)
{
	struct xg_packet packet = {};
	const struct xg_udp *udp;
	__u32 ip_header_len, udp_len, skipped;

	if (xg_parse_frame(frame, frame + len, &packet) != XG_PARSE_OK ||
	    packet.protocol != XG_PROTO_UDP || packet.fragment)
		return NULL;
	udp = (const void *)(frame + packet.l4_offset);
	udp_len = XG_BE16(udp->len_be);
	ip_header_len = packet.l4_offset - packet.l3_offset;
	if (udp_len < XG_UDP_LEN || ip_header_len + udp_len > packet.ip_len)
		return NULL;
	ends->address_len = packet.family == 4 ? 4 : 16;
	skipped = sizeof(packet.source_be) - ends->address_len;
	xg_copy_address(ends->local, (__u8 *)packet.destination_be + skipped, ends->address_len);
	xg_copy_address(ends->remote, (__u8 *)packet.source_be + skipped, ends->address_len);
	ends->local_port = XG_BE16(packet.destination_port_be);
	ends->remote_port = XG_BE16(packet.source_port_be);
	if (packet.family == 4 &&
	    xg_fold_sum(xg_sum_bytes(frame + packet.l3_offset, ip_header_len, 0)))
		return NULL;
	if (ends->remote[0] >= (packet.family == 4 ? 224 : 0xff) ||
	    !xg_has_valid_checksum(udp, ends))
		return NULL;
	if (packet.l3_offset == XG_ETH_LEN)	/* A VLAN has other neighbours. */
		memcpy(&ends->neighbour, frame + 6, 6);
	*payload_len = udp_len - XG_UDP_LEN;
	return (const __u8 *)(udp + 1);
}

static inline __u32 xg_ip_udp_len(const struct xg_udp_ends *ends)
{
	return (ends->address_len == 4 ? XG_IPV4_LEN : XG_IPV6_LEN) + XG_UDP_LEN;
}

/* Returns the place of a frame's source and destination, with which both IP headers end. */
static inline __u8 *xg_addresses_in(__u8 *frame, const struct xg_udp_ends *ends)
{
	return frame + XG_ETH_LEN + xg_ip_udp_len(ends) - XG_UDP_LEN - 2 * ends->address_len;
}

/* Writes a UDP header and its payload. */
static inline void xg_write_udp(__u8 *to, const struct xg_udp_ends *ends, const void *payload,
				__u32 len)
{
	__u16 udp_len = XG_UDP_LEN + len, check;
	struct xg_udp *udp = (void *)to;

	*udp = (struct xg_udp){ XG_BE16(ends->local_port), XG_BE16(ends->remote_port),
				XG_BE16(udp_len), 0 };
	memcpy(udp + 1, payload, len);
	check = xg_fold_sum(xg_sum_bytes(to, udp_len, xg_pseudo_header_sum(ends, udp_len)));
	udp->check_be = check ? check : 0xffff;
}

/* Writes a frame of XG_ETH_LEN + xg_ip_udp_len() + `len` bytes. `header` has the Ethernet and IP
 * headers of an earlier frame, whose source address is kept. Both have room for IPv6's. */
static inline void xg_write_datagram(__u8 *frame, const __u8 *header, struct xg_udp_ends ends,
				     const void *payload, __u32 len)
{
	__u8 *addresses = xg_addresses_in(frame, &ends);
	struct xg_ipv4 *four = (void *)(frame + XG_ETH_LEN);

	memcpy(frame, header, XG_ETH_LEN + XG_IPV6_LEN);
	xg_copy_address(ends.local, addresses, ends.address_len);
	xg_copy_address(addresses + ends.address_len, ends.remote, ends.address_len);
	if (ends.address_len == 4) {
		four->total_len_be = XG_BE16(XG_IPV4_LEN + XG_UDP_LEN + len);
		four->check_be = 0;
		four->check_be = xg_fold_sum(xg_sum_bytes((__u8 *)four, XG_IPV4_LEN, 0));
	} else {
		((struct xg_ipv6 *)four)->payload_len_be = XG_BE16(XG_UDP_LEN + len);
	}
	xg_write_udp(addresses + 2 * ends.address_len, &ends, payload, len);
}

#endif
