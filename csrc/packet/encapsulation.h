/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Defines and parses the headers of the tunnel formats.
 *
 * All hosts of a POP use one format. GUE and IP-in-IP carry the IP packet, and Geneve and VXLAN
 * carry an Ethernet frame. GUE and Geneve have fields for the XG_MARK_* flags and for a cookie that
 * authenticates the sender. With the other formats, only the outer source address identifies the
 * sender.
 *
 * Liveness probes and socket queries are always GUE control messages, whichever format the POP
 * uses. They cannot be mistaken for data, because no data header of the other formats begins with
 * the same octet. docs/internals/tunnel-format.md has the bit diagrams.
 */
#ifndef XG_ENCAPSULATION_H
#define XG_ENCAPSULATION_H

#include "packet/packet_parse.h"

enum xg_encapsulation {
	XG_GUE = 0,
	XG_GENEVE,
	XG_VXLAN,
	XG_IPIP,
};

#define XG_GUE_LEN 16
#define XG_GENEVE_LEN 24
#define XG_VXLAN_LEN 8

/* GUE's first octet holds version 0, the control bit, and the number of 32-bit words that follow
 * the first four bytes. */
#define XG_GUE_DATA 0x03
#define XG_GUE_CONTROL 0x23
#define XG_GUE_PROBE 1		/* The control type of a liveness probe. */
#define XG_GUE_PROBE_REPLY 2
#define XG_GUE_QUERY 3	/* The control type of a socket query. */
#define XG_GUE_QUERY_REPLY 4
/* The control type of a path probe, which is padded to measure the path MTU. */
#define XG_GUE_PATH 5
/* The version of this project's fields in a GUE or Geneve header. A packet with any other version
 * is rejected. */
#define XG_SHIM_FORMAT 1

/* The XG_MARK_* values are the flags in the `mark` field of a GUE or Geneve header. This one means
 * that the packet is a flood. The receiver delivers it if the session is local, and otherwise drops
 * it. */
#define XG_MARK_FLOOD 0x80
/* The packet has already been sent once to a host that did not have its session. */
#define XG_MARK_HOP 0x01
/* The receiver delivers the packet if the session is local, and otherwise floods it on behalf of
 * the sender, which cannot flood. */
#define XG_MARK_RELAY 0x02
/* The client is retransmitting, and the sender's agent is down. The receiver's agent therefore
 * queries the owner on the sender's behalf. */
#define XG_MARK_RETRANSMIT 0x04
/* On a flooded UDP packet, this mark makes the owner send the packet back to the flooding host, as
 * proof that the session has an owner. */
#define XG_MARK_CONFIRM XG_MARK_RETRANSMIT
/* The packet is a miss, and the sender's agent is down. The receiver's agent therefore queries the
 * hosts for the session on the sender's behalf. */
#define XG_MARK_NO_AGENT 0x08
/* The sender has handed the packet's connection to the receiver (bpf/lib/hand_off.h). Together with
 * XG_MARK_HOP, the mark means that the taker returns it. */
#define XG_MARK_HANDED_OFF 0x10
/* The sender does not know this QUIC packet's connection id (bpf/lib/udp_owner.h). The receiver
 * delivers the packet if it knows the id, and otherwise returns it with XG_MARK_HOP added. */
#define XG_MARK_UNKNOWN_ID 0x20
/* The packet is the echo of a path probe (bpf/lib/path_probes.h). Its receiver does not need the
 * mark, which only selects the counter of an AF_XDP loop. */
#define XG_MARK_ECHO 0x40
/* The packet takes a detour (bpf/lib/detour.h). The receiver passes it on to the owner in its
 * table, and otherwise handles it as a relayed one. */
#define XG_MARK_DETOUR (XG_MARK_RELAY | XG_MARK_ECHO)

#define XG_GENEVE_FIRST 0x04	/* The first octet: version 0, four words of options. */
#define XG_GENEVE_CLASS 0xff58	/* An option class from the experimental range (RFC 8926 7). */
#define XG_GENEVE_TYPE 0x01	/* The option is not critical, so other receivers may skip it. */
#define XG_GENEVE_WORDS 3	/* The option's length in words, without its header word. */
#define XG_ETHERTYPE_TEB 0x6558	/* An Ethernet frame follows. */
#define XG_VXLAN_FLAGS 0x08	/* Only the flag for a valid network identifier is set. */

/* GUE variant 0 (draft-ietf-intarea-gue) with 12 bytes of private data and no flag bits. */
struct xg_gue {
	__u8 version_hlen;
	__u8 proto_ctype;	/* The payload's IP protocol, or an XG_GUE_* control type. */
	__u16 flags_be;		/* Always 0, because the kernel's GUE rejects unknown flags. */
	__u8 format;
	__u8 mark;
	__u16 reserved;
	__u64 cookie;		/* Authenticates the sender: a keyed hash of the outer addresses. */
} XG_UNALIGNED;

/* Geneve (RFC 8926) with one option. */
struct xg_geneve {
	__u8 version_words;
	__u8 flags;
	__u16 protocol_be;	/* XG_ETHERTYPE_TEB */
	__u32 vni_be;		/* The VNI, followed by 8 reserved bits. */
	__u16 class_be;
	__u8 type;
	__u8 words;
	__u8 format;
	__u8 mark;
	__u16 reserved;
	__u64 cookie;
} XG_UNALIGNED;

/* VXLAN (RFC 7348). */
struct xg_vxlan {
	__u32 flags_be;		/* 8 flag bits, followed by 24 reserved zero bits. */
	__u32 vni_be;		/* The VNI, followed by 8 reserved zero bits. */
} XG_UNALIGNED;

_Static_assert(sizeof(struct xg_gue) == XG_GUE_LEN, "on the wire");
_Static_assert(sizeof(struct xg_geneve) == XG_GENEVE_LEN, "on the wire");
_Static_assert(sizeof(struct xg_vxlan) == XG_VXLAN_LEN, "on the wire");

/* The parsed contents of the shim, which is the headers between the outer and the inner IP
 * header. */
struct xg_shim {
	__u64 cookie;
	/* The offset of the first header after the outer IP and UDP headers. In a probe, that is
	 * the GUE header. */
	__u16 offset;
	__u16 inner_offset;	/* The offset of the inner IP header. */
	__u8 has_cookie;
	__u8 mark;
	__u8 proto;	/* The inner packet's protocol (4 or 41), or a probe's control type. */
	__u8 is_probe;		/* The packet is a probe or a socket query. */
	__u8 is_well_formed;		/* The headers match the format that this POP uses. */
};

XG_INLINE int xg_same_address(const __u32 a_be[4], const __u32 b_be[4])
{
	return a_be[3] == b_be[3] && a_be[2] == b_be[2] && a_be[1] == b_be[1] && a_be[0] == b_be[0];
}

/* Returns whether a packet is a tunnel packet for `address_be` or for the flood group. This also
 * works for IP-in-IP: the parser rejects it as an unknown transport, but only after it has stored
 * the addresses in `packet`. */
XG_INLINE int xg_is_tunnel(const struct xg_packet *packet, __u16 tunnel_port_be,
			   __u8 encapsulation, const __u32 address_be[4],
			   const __u32 flood_group_be[4])
{
	if (packet->protocol == XG_PROTO_UDP) {
		if (packet->destination_port_be != tunnel_port_be)
			return 0;
	} else if (encapsulation != XG_IPIP ||
		   (packet->protocol != XG_PROTO_IPIP && packet->protocol != XG_PROTO_IPV6)) {
		return 0;
	}
	return xg_same_address(packet->destination_be, address_be) ||
	       xg_same_address(packet->destination_be, flood_group_be);
}

XG_INLINE int xg_read_gue(const void *at, const void *end, struct xg_shim *shim)
{
	const struct xg_gue *gue = at;

	if ((const void *)(gue + 1) > end)
		return -1;
	shim->cookie = gue->cookie;
	shim->has_cookie = 1;
	shim->mark = gue->mark;
	shim->proto = gue->proto_ctype;
	shim->is_probe = gue->version_hlen == XG_GUE_CONTROL;
	shim->is_well_formed = gue->flags_be == 0 && gue->format == XG_SHIM_FORMAT &&
			 (shim->is_probe ? gue->proto_ctype == XG_GUE_PROBE ||
						   gue->proto_ctype == XG_GUE_QUERY ||
						   gue->proto_ctype == XG_GUE_PATH :
					   gue->version_hlen == XG_GUE_DATA);
	shim->inner_offset = (__u16)(shim->offset + XG_GUE_LEN);
	return 0;
}

/* Parses the inner Ethernet header. Its addresses are ignored, because the outer header identifies
 * the hosts. */
XG_INLINE int xg_read_inner_ethernet(const void *at, const void *end, struct xg_shim *shim)
{
	const struct xg_eth *eth = at;

	if ((const void *)(eth + 1) > end)
		return -1;
	shim->proto = eth->ethertype_be == XG_BE16(XG_ETHERTYPE_IPV4) ? XG_PROTO_IPIP : 0;
	if (eth->ethertype_be == XG_BE16(XG_ETHERTYPE_IPV6))
		shim->proto = XG_PROTO_IPV6;
	return 0;
}

XG_INLINE int xg_read_geneve(const void *at, const void *end, struct xg_shim *shim)
{
	const struct xg_geneve *geneve = at;

	if ((const void *)(geneve + 1) > end)
		return -1;
	shim->cookie = geneve->cookie;
	shim->has_cookie = 1;
	shim->mark = geneve->mark;
	shim->is_well_formed = geneve->version_words == XG_GENEVE_FIRST && geneve->flags == 0 &&
			 geneve->protocol_be == XG_BE16(XG_ETHERTYPE_TEB) &&
			 geneve->class_be == XG_BE16(XG_GENEVE_CLASS) &&
			 geneve->type == XG_GENEVE_TYPE && geneve->words == XG_GENEVE_WORDS &&
			 geneve->format == XG_SHIM_FORMAT;
	shim->inner_offset = (__u16)(shim->offset + XG_GENEVE_LEN + XG_ETH_LEN);
	return xg_read_inner_ethernet(geneve + 1, end, shim);
}

XG_INLINE int xg_read_vxlan(const void *at, const void *end, struct xg_shim *shim)
{
	const struct xg_vxlan *vxlan = at;

	if ((const void *)(vxlan + 1) > end)
		return -1;
	shim->is_well_formed = vxlan->flags_be == XG_BE32((__u32)XG_VXLAN_FLAGS << 24);
	shim->inner_offset = (__u16)(shim->offset + XG_VXLAN_LEN + XG_ETH_LEN);
	return xg_read_inner_ethernet(vxlan + 1, end, shim);
}

/* Parses the tunnel header into `shim`, which must be zeroed. Returns 0, or -1 if it is
 * truncated. */
XG_INLINE int xg_read_shim(const void *data, const void *end, const struct xg_packet *outer,
			   __u8 encapsulation, struct xg_shim *shim)
{
	const __u8 *at = (const __u8 *)data + XG_MASKED(outer->l4_offset, 0x7ff);

	shim->offset = outer->l4_offset;
	if (outer->protocol != XG_PROTO_UDP) {
		shim->inner_offset = shim->offset;
		shim->proto = outer->protocol;
		shim->is_well_formed = 1;
		return 0;
	}
	at += XG_UDP_LEN;
	shim->offset = (__u16)(shim->offset + XG_UDP_LEN);
	if (at + 1 > (const __u8 *)end)
		return -1;
	if (encapsulation == XG_GUE || *at == XG_GUE_CONTROL || encapsulation == XG_IPIP) {
		if (xg_read_gue(at, end, shim))
			return -1;
		if (encapsulation != XG_GUE && !shim->is_probe)
			shim->is_well_formed = 0;
		return 0;
	}
	return encapsulation == XG_GENEVE ? xg_read_geneve(at, end, shim) :
					    xg_read_vxlan(at, end, shim);
}

/* Parses the inner packet, whose family is given by shim->proto. Returns an xg_parse_reason. */
XG_INLINE int xg_parse_inner(const void *data, const void *end, const struct xg_shim *shim,
			     struct xg_packet *inner)
{
	const __u8 *at = (const __u8 *)data + XG_MASKED(shim->inner_offset, 0x7ff);

	inner->l3_offset = shim->inner_offset;
	if (shim->proto == XG_PROTO_IPIP)
		return xg_parse_ipv4(at, end, inner);
	if (shim->proto == XG_PROTO_IPV6)
		return xg_parse_ipv6(at, end, inner);
	return XG_PARSE_NOT_IP;
}

#endif
