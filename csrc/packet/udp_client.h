/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Defines the records of the clients that a host's UDP services reply to.
 *
 * A client's key has only addresses and ports, and no service slot. The reason is that the maps of
 * clients and connection ids are kept when an agent replaces the other maps, and the services may
 * get different slots at that point.
 */
#ifndef XG_UDP_CLIENT_H
#define XG_UDP_CLIENT_H

#include <linux/types.h>

/* The capacity of the map of unconfirmed clients. Such a client has been sent a reply, but its
 * address may still be forged. */
#define XG_FIRST_ANSWERS 65536

struct xg_client_key {
	__u32 client_be[4];	/* IPv6, or v4-mapped */
	__u16 client_port_be;
	__u16 port_be;		/* The service's port. */
	/* The VIP folded to 32 bits, which is enough to distinguish an operator's VIPs. */
	__u32 vip_be;
};

struct xg_first_answer {
	__u32 since_ms;		/* The time of the first reply (CLOCK_MONOTONIC, coarse). */
	/* If the last reply had a QUIC short header: the start of its destination connection id,
	 * plus 2^24. Otherwise 0. */
	__u32 destination : 25;
	/* A datagram of the client has arrived at least a second after the first reply, and no
	 * other host owned the client then. */
	__u32 has_request : 1;
	__u32 reserved : 6;
	/* The map key (xg_quic_id_key()) of the connection id that the server chose in its reply,
	 * or 0 if there is none. The client is confirmed once it uses that id. Until the server
	 * has sent its ServerHello, this is the key's complement (egress.bpf.c). */
	__u64 id;
};

/* The route by which a service's datagrams reach its server. */
enum xg_udp_server {
	XG_SERVER_NONE = 0,
	XG_SERVER_SOCKET,
	XG_SERVER_NAT,
};

/* The state of one UDP service of this host, written by the XDP and egress programs. */
struct xg_udp_service {
	__u8 id_len;	/* The length of the server's QUIC ids, or 0 unless it speaks QUIC. */
	__u8 is_greased;	/* A client has cleared the fixed bit (RFC 9287). */
	__u8 server;		/* The enum xg_udp_server from the latest lookup. */
	__u8 initials;		/* The QUIC Initials among `unanswered` that have found a server. */
	__u32 answered_s;	/* The time of the last reply. */
	__u32 unanswered;	/* The number of datagrams from new clients since that reply. */
};

_Static_assert(sizeof(struct xg_udp_service) == 12, "shared with the agent");
_Static_assert(sizeof(struct xg_client_key) == 24, "no padding: the kernel hashes all of it");
_Static_assert(sizeof(struct xg_first_answer) == 16, "shared by the programs of two versions");

#endif
