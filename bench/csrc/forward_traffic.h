/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Writes the frames of numbered sessions, for the comparison of forwarders.
 */
#ifndef XG_FORWARD_TRAFFIC_H
#define XG_FORWARD_TRAFFIC_H

#include "forward/forwarder.h"
#include "lookup_queries.h"

#define FRAME_MIN 64
#define TCP_SERVICES 12	/* Any further services of a family are UDP. */

struct traffic {
	uint32_t ipv6_tenths;	/* The share of IPv6 among the sessions. */
	uint32_t services;	/* The number in each family, at most 16. */
};

static inline struct xg_service nth_service(bool is_ipv6, uint32_t number)
{
	const bool is_udp = number >= TCP_SERVICES;

	return (struct xg_service){
		.vip_be = { is_ipv6 ? XG_BE32(0x20010db8) : 0, 0, is_ipv6 ? 0 : XG_BE32(0xffff),
			    VIP_BE + XG_BE32(number % 4) },
		.port_be = XG_BE16(443 + number / 4),
		.protocol = is_udp ? XG_PROTO_UDP : XG_PROTO_TCP,
		.slot = 2 * number + is_ipv6,
		.flags = is_udp ? XG_SERVICE_DATAGRAMS | XG_SERVICE_DETECTS_QUIC : 0,
	};
}

/* Writes a short ACK or QUIC packet of a session, and returns its length. */
static inline uint32_t write_frame(const struct traffic *mix, uint32_t session, uint8_t *frame)
{
	const bool is_ipv6 = session % 10 < mix->ipv6_tenths;
	const struct xg_service to = nth_service(is_ipv6, session / 10 % mix->services);
	const uint64_t client = permute48(session);
	const uint32_t l4_len = to.protocol == XG_PROTO_TCP ? XG_TCP_LEN : 32;
	uint8_t *l3 = frame + XG_ETH_LEN, *l4 = l3 + (is_ipv6 ? XG_IPV6_LEN : XG_IPV4_LEN);

	*(struct xg_eth *)frame = (struct xg_eth){
		.ethertype_be = XG_BE16(is_ipv6 ? XG_ETHERTYPE_IPV6 : XG_ETHERTYPE_IPV4),
	};
	if (is_ipv6)
		*(struct xg_ipv6 *)l3 = (struct xg_ipv6){
			0x60, XG_BE16(l4_len), to.protocol, 64, { to.vip_be[0], 0, 0, client },
			{ to.vip_be[0], 0, 0, to.vip_be[3] },
		};
	else
		*(struct xg_ipv4 *)l3 = (struct xg_ipv4){
			0x45, 0, XG_BE16(XG_IPV4_LEN + l4_len), 0, 0x40, 64, to.protocol, 0, client,
			to.vip_be[3],
		};
	*(struct xg_udp *)l4 = (struct xg_udp){ client >> 32, to.port_be, XG_BE16(l4_len), 1 };
	l4[8] = XG_QUIC_FIXED, l4[12] = 0x50, l4[13] = XG_TCP_ACK;
	return l4 + l4_len - frame < FRAME_MIN ? FRAME_MIN : l4 + l4_len - frame;
}

#endif
