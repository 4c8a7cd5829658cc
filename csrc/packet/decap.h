/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Checks a received tunnel packet and removes its outer headers, in BPF and user space.
 *
 * These functions use no maps. The caller looks up the sender and the session's socket. No part of
 * the inner packet is read before the sender and its cookie are checked.
 */
#ifndef XG_DECAP_H
#define XG_DECAP_H

#include "packet/map_layout.h"
#include "packet/decide.h"
#include "packet/encapsulation.h"
#include "packet/header_template.h"
#include "packet/too_big.h"

struct xg_tunnel {
	struct xg_shim shim;
	__u64 reply_cookie;
	__u16 host;	/* The sender's host id. */
	__u8 is_flood;
	/* The packet is a flood or a relayed miss, so its sender does not know the owner. */
	__u8 is_search;
	__u16 l2_len;	/* The bytes of the Ethernet header and the VLAN tags; only BPF sets it. */
};

/* Checks the cookie and the format of a packet from `peer`. `tunnel->shim` must already be parsed.
 * Returns XG_NO_VERDICT for a valid packet. */
XG_INLINE enum xg_verdict xg_check_tunnel(const struct xg_peer *peer, int to_group,
					  struct xg_tunnel *tunnel)
{
	const __u64 *cookies = to_group ? peer->flood_cookie : peer->unicast_cookie;
	struct xg_shim *shim = &tunnel->shim;

	if (shim->has_cookie && shim->cookie != cookies[0] && shim->cookie != cookies[1])
		return XG_COUNT_tunnel_bad_cookie;
	/* A probe to the flood group is invalid, because a group cannot be the source of a
	 * reply. */
	if (!shim->is_well_formed || (shim->is_probe && to_group))
		return XG_COUNT_tunnel_malformed;
	tunnel->is_flood = to_group || (shim->mark & XG_MARK_FLOOD);
	tunnel->is_search = tunnel->is_flood || (shim->mark & XG_MARK_RELAY);
	tunnel->host = peer->host;
	tunnel->reply_cookie = peer->reply_cookie;
	return XG_NO_VERDICT;
}

/* The kind of the packet inside a tunnel packet. */
enum xg_payload {
	XG_PAYLOAD_WITH_PORTS,
	XG_PAYLOAD_PORTLESS,	/* It is a later fragment, or is neither TCP nor UDP. */
	XG_PAYLOAD_MALFORMED,
};

/* Parses the inner packet. */
XG_INLINE enum xg_payload xg_parse_tunnel_payload(const void *data, const void *end,
						  const struct xg_tunnel *tunnel,
						  struct xg_packet *inner)
{
	int reason = xg_parse_inner(data, end, &tunnel->shim, inner);

	if (reason == XG_PARSE_FRAGMENT || reason == XG_PARSE_NOT_TRANSPORT)
		return XG_PAYLOAD_PORTLESS;
	return reason == XG_PARSE_OK ? XG_PAYLOAD_WITH_PORTS : XG_PAYLOAD_MALFORMED;
}

/* Classifies an inner packet for a service. Returns XG_NO_VERDICT if the socket lookup decides. */
XG_INLINE enum xg_verdict xg_classify_inner(const struct xg_packet *inner, int is_search)
{
	if (is_search && xg_is_syn(inner))
		return XG_COUNT_flood_syn;
	if (!is_search && xg_is_syn(inner))
		return XG_COUNT_delivered_syn;
	if (!is_search && inner->protocol == XG_PROTO_UDP)
		return XG_COUNT_delivered_udp;
	return XG_NO_VERDICT;
}

XG_INLINE int xg_is_delivery(enum xg_verdict verdict)
{
	return verdict == XG_COUNT_delivered_stray || verdict == XG_COUNT_delivered_syn ||
	       verdict == XG_COUNT_delivered_udp || verdict == XG_COUNT_delivered_flood;
}

/* ---- decapsulation ---- */

/* Returns the inner packet's new ECN field, or -1 if the packet must be dropped (RFC 6040 4.2). */
XG_INLINE int xg_combine_ecn(__u8 inner, __u8 outer)
{
	inner &= 3;
	outer &= 3;
	if (outer == 3)
		return inner == 0 ? -1 : 3;
	return inner == 2 && outer == 1 ? 1 : inner;
}

XG_INLINE void xg_set_ecn4(struct xg_ipv4 *ip, __u8 ecn)
{
	__u8 tos = (ip->tos & ~3) | ecn;
	/* Update the header checksum incrementally: HC' = ~(~HC + ~m + m') (RFC 1624). */
	__u32 sum = (__u16)~XG_BE16(ip->check_be) + (__u16)~ip->tos + tos;

	ip->tos = tos;
	ip->check_be = XG_BE16((__u16)~xg_fold(sum));
}

/* The addresses and VLAN tags of a frame. They are words, because BPF would copy single bytes. */
struct xg_l2 {
	__u32 macs[3];
	__u32 tags[XG_VLAN_TAGS];
} XG_UNALIGNED;

struct xg_mac {
	__u16 words[3];
} XG_UNALIGNED;

/*
 * Completes a decapsulated frame. Returns `verdict`, or the verdict for a failure.
 *
 * `data` points to `l2_len` free bytes, followed by the inner packet. The function fills the free
 * bytes with the addresses and VLAN tags from `l2`. It sets the destination address to `own_mac`,
 * unless that is all zeros. It also updates the inner ECN field.
 */
XG_INLINE enum xg_verdict xg_finish_decap(void *data, const void *end, const struct xg_l2 *l2,
					  __u32 l2_len, const __u8 *own_mac,
					  const struct xg_packet *inner, int ecn,
					  enum xg_verdict verdict)
{
	const __u16 ethertype_be =
		inner->family == 4 ? XG_BE16(XG_ETHERTYPE_IPV4) : XG_BE16(XG_ETHERTYPE_IPV6);
	const struct xg_mac mac = *(const struct xg_mac *)own_mac;
	struct xg_vlan *vlans = data + XG_ETH_LEN;
	struct xg_l2 *to = data;

	/* Copying the Ethernet header and its VLAN tags needs at most XG_L2_MAX bytes. The bounds
	 * check does not also require room for the IP and transport headers, because a last
	 * fragment may be shorter than any unfragmented packet. */
	if (data + XG_L2_MAX > end)
		return XG_COUNT_tunnel_malformed;
	for (int i = 0; i < 3; i++)
		to->macs[i] = l2->macs[i];
	if (mac.words[0] | mac.words[1] | mac.words[2])
		*(struct xg_mac *)data = mac;
	if (l2_len == XG_ETH_LEN) {
		((struct xg_eth *)data)->ethertype_be = ethertype_be;
	} else if (l2_len == XG_ETH_LEN + XG_VLAN_LEN) {
		to->tags[0] = l2->tags[0];
		vlans[0].ethertype_be = ethertype_be;
	} else if (l2_len == XG_L2_MAX) {
		to->tags[0] = l2->tags[0];
		to->tags[1] = l2->tags[1];
		vlans[1].ethertype_be = ethertype_be;
	} else {
		return XG_COUNT_tunnel_malformed;
	}
	if (ecn != (inner->tos & 3)) {
		void *l3 = data + XG_MASKED(l2_len, 0x1f);

		if (l3 + XG_IPV4_LEN > end)
			return XG_COUNT_tunnel_malformed;
		if (inner->family == 4)
			xg_set_ecn4(l3, (__u8)ecn);
		else	/* The traffic class spans two bytes, and its ECN bits are in the second. */
			((__u8 *)l3)[1] = (((__u8 *)l3)[1] & 0xcf) | (__u8)(ecn << 4);
	}
	return verdict;
}

/* ---- probes and socket queries ---- */

/* The length of a probe, from the UDP header to the end of its 8-byte nonce. */
#define XG_PROBE_LEN (XG_UDP_LEN + XG_GUE_LEN + 8)
/* The length of a socket query, from the UDP header on. A query is a probe followed by the IP and
 * TCP headers of one segment of the queried session, padded with zeros to 60 bytes. In the query,
 * the GUE `mark` field holds the IP protocol number of that inner packet (4 or 41). In the reply,
 * the field holds an xg_sock_state. */
#define XG_QUERY_LEN (XG_PROBE_LEN + 60)

/* The payload that follows the GUE header of a path probe. */
struct xg_path {
	/* The IP length of the largest path probe that the sender sends, in bytes. */
	__u32 largest_be;
	__u16 echo_be;	/* An XG_ECHO_* value. Any other value means no echo. */
} XG_UNALIGNED;

#define XG_ECHO_OFFERED 0x4501		/* The sender echoes probes. */
#define XG_ECHO_BY_PROGRAM 0x4502	/* The receiver's XDP program is to forward this probe. */
#define XG_ECHO_BY_LOOP 0x4503		/* The receiver's AF_XDP loop is to forward it. */

struct xg_probe_words {
	__u32 of[XG_QUERY_LEN / 4];
} XG_UNALIGNED;

/* Computes the UDP checksum of a reply over IPv6 from scratch. It cannot be derived from the
 * probe's own checksum, which may be incomplete because a veth does not finish an offloaded
 * checksum. The words are summed without byte swapping (RFC 1071, section 2 (B)). */
XG_INLINE __u16 xg_reply_checksum(const struct xg_ipv6 *ip, const struct xg_probe_words *udp,
				  const __u32 len)
{
	__u64 sum = XG_BE32(len) + (__u64)XG_BE32(XG_PROTO_UDP);

	for (int i = 0; i < 4; i++)
		sum += (__u64)ip->source_be[i] + ip->destination_be[i];
	for (__u32 i = 0; i < len / 4; i++)
		sum += udp->of[i];
	sum = (sum & 0xffffffff) + (sum >> 32);
	sum = (sum & 0xffffffff) + (sum >> 32);
	sum = (__u16)~xg_fold((__u32)sum);
	return sum ? (__u16)sum : 0xffff;
}

/* Rewrites a control message into its reply, with the cookie for packets to the message's sender.
 * `len` is the message's length from the UDP header on. */
XG_INLINE enum xg_verdict
xg_write_control_reply(void *data, const void *end, const struct xg_packet *outer,
		       const struct xg_tunnel *tunnel, const __u32 len, __u8 type, __u8 mark)
{
	void *l3 = data + (outer->l3_offset & 0x1f);
	struct xg_eth *eth = data;
	struct xg_ipv4 *ip4 = l3;
	struct xg_ipv6 *ip6 = l3;
	struct xg_udp *udp = data + (outer->l4_offset & 0x7ff);
	struct xg_gue *gue = (void *)(udp + 1);
	__u8 mac[6];
	__u32 word_be;
	__u16 port_be;

	if ((void *)(eth + 1) > end || (void *)(ip4 + 1) > end ||
	    (void *)udp + len > end || udp->len_be != XG_BE16((__u16)len))
		return XG_COUNT_tunnel_malformed;
	__builtin_memcpy(mac, eth->destination, 6);
	__builtin_memcpy(eth->destination, eth->source, 6);
	__builtin_memcpy(eth->source, mac, 6);
	port_be = udp->source_port_be;
	udp->source_port_be = udp->destination_port_be;
	udp->destination_port_be = port_be;
	udp->check_be = 0;
	gue->proto_ctype = type;
	gue->mark = mark;
	gue->cookie = tunnel->reply_cookie;
	if (outer->family == 4) {
		word_be = ip4->source_be;
		ip4->source_be = ip4->destination_be;
		ip4->destination_be = word_be;
		return XG_COUNT_probe_answered;
	}
	if ((void *)(ip6 + 1) > end)
		return XG_COUNT_tunnel_malformed;
	for (int i = 0; i < 4; i++) {
		word_be = ip6->source_be[i];
		ip6->source_be[i] = ip6->destination_be[i];
		ip6->destination_be[i] = word_be;
	}
	udp->check_be = xg_reply_checksum(ip6, (void *)udp, len);
	return XG_COUNT_probe_answered;
}

XG_INLINE enum xg_verdict xg_reply_to_probe(void *data, const void *end,
					    const struct xg_packet *outer,
					    const struct xg_tunnel *tunnel)
{
	return xg_write_control_reply(data, end, outer, tunnel, XG_PROBE_LEN, XG_GUE_PROBE_REPLY,
				      tunnel->shim.mark);
}

XG_INLINE int xg_is_query(const struct xg_tunnel *tunnel)
{
	return tunnel->shim.is_probe && tunnel->shim.proto == XG_GUE_QUERY;
}

XG_INLINE int xg_is_path_probe(const struct xg_tunnel *tunnel)
{
	return tunnel->shim.is_probe && tunnel->shim.proto == XG_GUE_PATH;
}

/* Returns the size of the sender's largest path probe, which every path probe announces. Returns 0
 * if this probe is too short to contain that field. */
XG_INLINE __u32 xg_path_probe_len_max(const void *data, const void *end,
				      const struct xg_tunnel *tunnel)
{
	const struct xg_path *path = data + XG_MASKED(tunnel->shim.inner_offset, 0x7ff);

	return (const void *)&path->echo_be > end ? 0 : XG_BE32(path->largest_be);
}

/* Returns the echo field of the struct xg_path at `offset`, or 0 if the probe ends before it. */
XG_INLINE __u16 xg_path_echo(const void *data, const void *end, __u32 offset)
{
	const struct xg_path *path = data + XG_MASKED(offset, 0x7ff);

	return (const void *)(path + 1) > end ? 0 : XG_BE16(path->echo_be);
}

/* Parses the segment inside a socket query. Returns XG_NO_VERDICT if it is well formed. */
XG_INLINE enum xg_verdict xg_parse_query(const void *data, const void *end,
					 const struct xg_tunnel *tunnel, struct xg_packet *segment)
{
	struct xg_shim shim = tunnel->shim;

	shim.proto = shim.mark;
	shim.inner_offset = (__u16)(shim.inner_offset + 8);
	return xg_parse_inner(data, end, &shim, segment) == XG_PARSE_OK ?
		       XG_NO_VERDICT :
		       XG_COUNT_tunnel_malformed;
}

/* Rewrites a socket query into its reply. */
XG_INLINE enum xg_verdict
xg_reply_to_query(void *data, const void *end, const struct xg_packet *outer,
		  const struct xg_tunnel *tunnel, enum xg_sock_state sock_state)
{
	return xg_write_control_reply(data, end, outer, tunnel, XG_QUERY_LEN, XG_GUE_QUERY_REPLY,
				      (__u8)sock_state);
}

#endif
