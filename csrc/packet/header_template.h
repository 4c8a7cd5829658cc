/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Defines the header template, which holds the precomputed outer headers for one destination, and
 * patches it for each packet.
 *
 * Python builds the templates (forward/templates.py). BPF and the C forwarder both use this code to
 * write a template in front of a packet. The code reads only the parts of the frame that the parser
 * has read. The outer UDP checksum is derived from the inner packet's, without reading the payload.
 *
 * IPv4 would allow a UDP checksum of 0, but a NIC may report that as a good checksum (see
 * CHECKSUM_UNNECESSARY in include/linux/skbuff.h). XDP cannot withdraw the NIC's verdict when it
 * decapsulates, so the owner's stack would not check the inner packet. A derived checksum is wrong
 * if the inner one is. The NIC then gives no verdict, and the stack drops the packet.
 *
 * encapsulation.h defines the formats. Each runs over IPv4 or IPv6, with or without a VLAN tag.
 * The code has a variant for each combination, so that all lengths are constants.
 */
#ifndef XG_HEADER_TEMPLATE_H
#define XG_HEADER_TEMPLATE_H

#include "packet/encapsulation.h"

/* The size of the longest outer headers: Ethernet, VLAN, IPv6, UDP, Geneve and inner Ethernet. */
#define XG_TEMPLATE_BYTES 104
#define XG_TEMPLATE_IPV6 0x01	/* The outer header is IPv6. */
#define XG_TEMPLATE_SUM 0x02	/* The outer UDP checksum is computed, not left at 0. */
/* Stands for the sum of a packet that is sent with an outer UDP checksum of 0. */
#define XG_NO_SUM 0xffffffffu

/* The length of the outer headers in bytes. Constant arguments give a constant expression. */
#define XG_SHIM_BYTES(encapsulation) \
	((encapsulation) == XG_GUE    ? XG_UDP_LEN + XG_GUE_LEN : \
	 (encapsulation) == XG_GENEVE ? XG_UDP_LEN + XG_GENEVE_LEN + XG_ETH_LEN : \
	 (encapsulation) == XG_VXLAN  ? XG_UDP_LEN + XG_VXLAN_LEN + XG_ETH_LEN : 0)
#define XG_OUTER_BYTES(encapsulation, ipv6, l2_len) \
	((__u32)(l2_len) + ((ipv6) ? XG_IPV6_LEN : XG_IPV4_LEN) + XG_SHIM_BYTES(encapsulation))

struct xg_template {
	__u8 bytes[XG_TEMPLATE_BYTES];
	__u32 ifindex;	/* The egress device, or 0 for the device that received the packet. */
	/* The precomputed part of the UDP checksum over IPv4, where `sum` serves the IP header. */
	__u32 udp4_sum;
	/* The length of the outer headers in bytes, including Ethernet, or 0 if the template is
	 * unused. */
	__u16 len;
	__u16 l2_len;		/* The bytes of the Ethernet header and VLAN tag: 14 or 18. */
	__u16 mtu;		/* The path MTU: the largest outer IP packet, in bytes. */
	__u8 encapsulation;	/* enum xg_encapsulation */
	__u8 flags;		/* XG_TEMPLATE_* */
	/* The precomputed part of the outer checksum. It is the one's-complement sum of the IPv4
	 * header or, over IPv6, of the header bytes that the UDP checksum covers. The fields that
	 * are patched for each packet count as 0. */
	__u32 sum;
	__u32 generation;	/* Increases whenever the template changes. Shown to operators. */
};

_Static_assert(__builtin_offsetof(struct xg_template, flags) ==
	       __builtin_offsetof(struct xg_template, len) + 7, "one word: xg_template_layout");
_Static_assert(sizeof(struct xg_template) == 128, "two cache lines; shared with BPF and Python");

/* Computes the flow hash, which provides the entropy for the outer UDP source port and is the same
 * in XDP and in the AF_XDP loop. `addresses` combines the source and destination addresses in one
 * word, and `ports` combines the two ports. */
XG_INLINE __u32 xg_mix_flow(__u64 addresses, __u64 ports)
{
	__u64 mix = addresses + ports * 0x9e3779b97f4a7c15ull;

	mix ^= mix >> 32;
	mix *= 0xd6e8feb86659fd93ull;
	return (__u32)(mix >> 32);
}

/* Combines the source address and the last word of the destination address, for xg_mix_flow(). */
XG_INLINE __u64 xg_flow_addresses(const __u32 source_be[4], __u32 destination_be)
{
	return ((__u64)source_be[3] << 32 | destination_be) ^
	       ((__u64)source_be[0] ^ source_be[2]) << 16 ^ source_be[1];
}

XG_INLINE __u32 xg_flow_hash(const struct xg_packet *packet)
{
	__u64 addresses = xg_flow_addresses(packet->source_be, packet->destination_be[3]);

	return xg_mix_flow(addresses, (__u64)packet->path << 32 |
				      (__u64)packet->source_port_be << 16 |
				      packet->destination_port_be);
}

/* Folds a 32-bit one's-complement sum to 16 bits. After the value is added to itself with its
 * halves swapped, the upper half holds the sum of both halves, including the end-around carry. */
XG_INLINE __u16 xg_fold(__u32 sum)
{
	return (__u16)((sum + (sum >> 16 | sum << 16)) >> 16);
}

/* Returns the length of the outer IP packet that would carry `packet`. */
XG_INLINE __u32 xg_outer_ip_len(const struct xg_template *tmpl, const struct xg_packet *packet)
{
	return (__u32)tmpl->len - tmpl->l2_len + packet->ip_len;
}

/*
 * Copies `len` bytes of a template, where `len` is an even constant.
 *
 * BPF copies by words, because a memcpy of unknown alignment would copy single bytes. User space
 * copies the last 14 bytes separately. They overwrite the frame's own Ethernet header, which
 * usually begins a cache line, so with this split no store spans two cache lines.
 */
XG_INLINE void xg_template_copy(__u8 *dst, const __u8 *bytes, const __u32 len)
{
#ifdef __bpf__
	__u32 at = 0;

	for (; at + 8 <= len; at += 8)
		*(__u64 *)(dst + at) = *(const __u64 *)(bytes + at);
	for (; at < len; at += 2)
		*(__u16 *)(dst + at) = *(const __u16 *)(bytes + at);
#else
	__builtin_memcpy(dst, bytes, len - XG_ETH_LEN);
	__builtin_memcpy(dst + len - XG_ETH_LEN, bytes + len - XG_ETH_LEN, XG_ETH_LEN);
#endif
}

/* Patches the outer IPv4 header. It copies the inner DSCP and ECN (RFC 6040 4.1, normal mode). */
XG_INLINE void xg_patch_ipv4(struct xg_ipv4 *ip, const struct xg_template *tmpl,
			     const struct xg_packet *packet, __u32 ip_len, const __u8 protocol)
{
	ip->tos = packet->tos;
	ip->total_len_be = XG_BE16(ip_len);
	if (protocol)
		ip->protocol = protocol;
	ip->check_be = XG_BE16((__u16)~xg_fold(tmpl->sum + ip_len + packet->tos + protocol));
}

/* Patches the outer IPv6 header. The flow label distinguishes flows for routers that do not hash
 * ports (RFC 6438). */
XG_INLINE void xg_patch_ipv6(struct xg_ipv6 *ip, const struct xg_packet *packet, __u32 ip_len,
			     __u32 hash, const __u8 protocol)
{
	ip->version_class_flow_be =
		XG_BE32(0x60000000u | (__u32)packet->tos << 20 | (hash & 0xfffff));
	ip->payload_len_be = XG_BE16(ip_len - XG_IPV6_LEN);
	if (protocol)
		ip->next_header = protocol;
}

/* Writes the inner protocol and the mark into the tunnel header. Returns the amount that this adds
 * to the checksum. */
XG_INLINE __u32 xg_patch_shim(void *at, const struct xg_packet *packet, __u8 mark,
			      const enum xg_encapsulation encapsulation)
{
	/* A branch on the family would be mispredicted in mixed traffic. */
	const __u32 is_ipv6 = packet->family >> 1 & 1;
	__u16 ethertype = XG_ETHERTYPE_IPV4 + is_ipv6 * (XG_ETHERTYPE_IPV6 - XG_ETHERTYPE_IPV4);
	struct xg_gue *gue = at;
	struct xg_geneve *geneve = at;
	struct xg_eth *eth;
	__u32 added;

	if (encapsulation == XG_GUE) {
		gue->proto_ctype = XG_PROTO_IPIP + is_ipv6 * (XG_PROTO_IPV6 - XG_PROTO_IPIP);
		added = gue->proto_ctype + (mark & (__u8)~gue->mark);
		gue->mark |= mark;
		return added;
	}
	if (encapsulation == XG_GENEVE) {
		eth = (void *)((__u8 *)at + XG_GENEVE_LEN);
		eth->ethertype_be = XG_BE16(ethertype);
		added = ethertype + (mark & (__u8)~geneve->mark);
		geneve->mark |= mark;
		return added;
	}
	eth = (void *)((__u8 *)at + XG_VXLAN_LEN);
	eth->ethertype_be = XG_BE16(ethertype);
	return ethertype;
}

/* Writes the template's headers to `dst` and patches them. `hash` comes from xg_flow_hash(). The
 * last three arguments must be constants. */
XG_INLINE void xg_template_write(__u8 *dst, const struct xg_template *tmpl,
				 const struct xg_packet *packet, __u32 hash, __u8 mark,
				 __u32 inner_sum, const enum xg_encapsulation encapsulation,
				 const int ipv6, const __u32 l2_len)
{
	const __u32 len = XG_OUTER_BYTES(encapsulation, ipv6, l2_len);
	const __u32 l3_len = ipv6 ? XG_IPV6_LEN : XG_IPV4_LEN;
	struct xg_udp *udp = (void *)(dst + l2_len + l3_len);
	__u32 ip_len = len - l2_len + packet->ip_len;
	__u32 sum, udp_len, port;
	__u8 protocol = 0;

	if (encapsulation == XG_IPIP)
		protocol = packet->family == 4 ? XG_PROTO_IPIP : XG_PROTO_IPV6;
	xg_template_copy(dst, tmpl->bytes, len);
	if (ipv6)
		xg_patch_ipv6((void *)(dst + l2_len), packet, ip_len, hash, protocol);
	else
		xg_patch_ipv4((void *)(dst + l2_len), tmpl, packet, ip_len, protocol);
	if (encapsulation == XG_IPIP)
		return;
	port = 0xc000 | (hash & 0x3fff);
	udp_len = ip_len - l3_len;
	udp->source_port_be = XG_BE16(port);
	udp->len_be = XG_BE16(udp_len);
	sum = xg_patch_shim(udp + 1, packet, mark, encapsulation);
	if (inner_sum != XG_NO_SUM) {
		sum += ipv6 ? tmpl->sum : tmpl->udp4_sum;
		sum = (__u16)~xg_fold(sum + inner_sum + port + 2 * udp_len);
		/* A checksum of 0 is sent as 0xffff, because 0 means that there is no checksum. */
		udp->check_be = sum ? XG_BE16(sum) : 0xffff;
	}
}

/* Encodes a template's layout (encapsulation, outer IP version and header lengths) in one word. The
 * word equals the fields of struct xg_template from `len` to `flags`, with the MTU and
 * XG_TEMPLATE_SUM cleared. It selects the code that is specialized for writing that layout. */
#define XG_HEADER_LAYOUT(encapsulation, ipv6, l2_len) \
	((__u64)((ipv6) ? XG_TEMPLATE_IPV6 : 0) << 56 | (__u64)(encapsulation) << 48 | \
	 (__u64)(l2_len) << 16 | XG_OUTER_BYTES(encapsulation, ipv6, l2_len))

#define XG_LAYOUT_SUM ((__u64)XG_TEMPLATE_SUM << 56)
#define XG_LAYOUT_MTU (0xffffull << 32)

XG_INLINE __u64 xg_template_fields(const struct xg_template *tmpl)
{
	__u64 fields;

	__builtin_memcpy(&fields, &tmpl->len, sizeof(fields));
	return fields;
}

XG_INLINE __u64 xg_template_layout(const struct xg_template *tmpl)
{
	return xg_template_fields(tmpl) & ~(XG_LAYOUT_SUM | XG_LAYOUT_MTU);
}

/* If the template has this format, IP version and L2 length, writes the headers and returns from
 * the calling function. */
#define XG_TRY(encapsulation_, ipv6_, l2_len_) \
	if (layout == XG_HEADER_LAYOUT(encapsulation_, ipv6_, l2_len_)) { \
		if ((const __u8 *)dst + XG_OUTER_BYTES(encapsulation_, ipv6_, l2_len_) > \
		    (const __u8 *)end) \
			return 0; \
		xg_template_write(dst, tmpl, packet, xg_flow_hash(packet), mark, inner_sum, \
				  encapsulation_, ipv6_, l2_len_); \
		return XG_OUTER_BYTES(encapsulation_, ipv6_, l2_len_); \
	}
#define XG_LAYOUTS_OF(X, encapsulation) \
	X(encapsulation, 0, XG_ETH_LEN) X(encapsulation, 0, XG_ETH_LEN + XG_VLAN_LEN) \
	X(encapsulation, 1, XG_ETH_LEN) X(encapsulation, 1, XG_ETH_LEN + XG_VLAN_LEN)
#define XG_EACH_LAYOUT(X) \
	XG_LAYOUTS_OF(X, XG_GUE) XG_LAYOUTS_OF(X, XG_GENEVE) \
	XG_LAYOUTS_OF(X, XG_VXLAN) XG_LAYOUTS_OF(X, XG_IPIP)

/* Writes the template to `dst`, without going past `end`. `inner_sum` comes from xg_sum_for().
 * Returns the bytes written, or 0 if the template has an unknown layout or does not fit. */
XG_INLINE __u32 xg_template_apply(void *dst, const void *end, const struct xg_template *tmpl,
				  const struct xg_packet *packet, __u8 mark, __u32 inner_sum)
{
	const __u64 layout = xg_template_layout(tmpl);

	XG_EACH_LAYOUT(XG_TRY)
	return 0;
}

/* Writes the template so that it ends at `l3`. `hash` comes from xg_flow_hash(). Returns the bytes
 * written, or 0 if the template has an unknown layout. */
XG_INLINE __u32 xg_template_prepend(__u8 *l3, const struct xg_template *tmpl,
				    const struct xg_packet *packet, __u32 hash, __u8 mark,
				    __u32 inner_sum)
{
	const __u64 layout = xg_template_layout(tmpl);

#define XG_TRY_PREPEND(...) \
	if (layout == XG_HEADER_LAYOUT(__VA_ARGS__)) { \
		xg_template_write(l3 - XG_OUTER_BYTES(__VA_ARGS__), tmpl, packet, hash, mark, \
				  inner_sum, __VA_ARGS__); \
		return XG_OUTER_BYTES(__VA_ARGS__); \
	}
	XG_EACH_LAYOUT(XG_TRY_PREPEND)
	return 0;
}

/* ---- the outer UDP checksum, derived from the inner one (Linux's local checksum offload) ---- */

XG_INLINE __u32 xg_sum_of_word(__u32 be)
{
	return (XG_BE32(be) >> 16) + (XG_BE32(be) & 0xffff);
}

/* Returns whether a transport checksum covers exactly the bytes after the IP header. */
XG_INLINE int xg_has_checksum(const __u8 *l4, const void *end, __u8 protocol, __u32 l4_len)
{
	const struct xg_udp *udp = (const void *)l4;

	if (protocol == XG_PROTO_UDP)
		return (const void *)(udp + 1) <= end && udp->check_be != 0 &&
		       XG_BE16(udp->len_be) == l4_len;
	return protocol == XG_PROTO_TCP || protocol == XG_PROTO_ICMP ||
	       protocol == XG_PROTO_ICMPV6;
}

/* Returns the sum of an IPv4 packet with TCP or UDP: the complement of its pseudo-header's.
 * The addresses are added before their bytes are swapped (RFC 1071, section 2 (B)). */
XG_INLINE __u32 xg_transport_sum4(__u32 source_be, __u32 destination_be, __u8 protocol,
				  __u32 l4_len)
{
	const __u64 both = (__u64)source_be + destination_be;

	return (__u16)~xg_fold(xg_sum_of_word((__u32)(both + (both >> 32))) + l4_len + protocol);
}

/* Returns the sum of an IPv6 packet without extension headers. The addresses and the length appear
 * in both the IPv6 header and the pseudo-header, so they cancel out. */
XG_INLINE __u32 xg_transport_sum6(const struct xg_ipv6 *ip)
{
	return xg_sum_of_word(ip->version_class_flow_be) +
	       ((__u32)ip->next_header << 8 | ip->hop_limit) + (__u16)~ip->next_header;
}

XG_INLINE int xg_inner_sum4(const struct xg_ipv4 *ip, const void *l4, const void *end,
			    __u32 l4_len, __u32 *sum)
{
	if ((const void *)(ip + 1) > end || (XG_BE16(ip->fragment_be) & 0x3fff) ||
	    ip->protocol == XG_PROTO_ICMPV6 || !xg_has_checksum(l4, end, ip->protocol, l4_len))
		return -1;
	/* The ICMP checksum covers no pseudo-header, so the message sums to zero, as the IPv4
	 * header does. */
	if (ip->protocol == XG_PROTO_ICMP)
		*sum = 0;
	else
		*sum = xg_transport_sum4(ip->source_be, ip->destination_be, ip->protocol, l4_len);
	return 0;
}

/*
 * Computes the one's-complement sum of a packet, assuming that its checksums are correct.
 *
 * An IPv4 header sums to zero, and a TCP, UDP or ICMPv6 message sums to the complement of its
 * pseudo-header. The protocol is read from the IP header, because for an ICMP error `packet` has
 * the protocol of the quoted session.
 *
 * Returns 0, or -1 for a fragment, a datagram without a checksum, or a packet with extension
 * headers. In those cases `*sum` stays unchanged.
 */
XG_INLINE int xg_inner_sum(const void *l3, const void *end, const struct xg_packet *packet,
			   __u32 *sum)
{
	__u32 header_len = (__u32)packet->l4_offset - packet->l3_offset;
	__u32 l4_len = packet->ip_len - header_len;
	const __u8 *l4 = (const __u8 *)l3 + XG_MASKED(header_len, 0x7ff);
	const struct xg_ipv6 *ip = l3;

	if (packet->family == 4)
		return xg_inner_sum4(l3, l4, end, l4_len, sum);
	if ((const void *)(ip + 1) > end || header_len != XG_IPV6_LEN ||
	    ip->next_header == XG_PROTO_ICMP || !xg_has_checksum(l4, end, ip->next_header, l4_len))
		return -1;
	*sum = xg_transport_sum6(ip);
	return 0;
}

/* Returns the `inner_sum` with which `tmpl` is written for the packet at `l3`. If none can be
 * derived, the outer checksum stays 0. IPv6 allows that in a tunnel (RFC 8200 section 8.1). */
XG_INLINE __u32 xg_sum_for(const struct xg_template *tmpl, const void *l3, const void *end,
			   const struct xg_packet *packet)
{
	__u32 sum = XG_NO_SUM;

	if (tmpl->flags & XG_TEMPLATE_SUM)
		xg_inner_sum(l3, end, packet, &sum);
	return sum;
}

#endif
