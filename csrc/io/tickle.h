/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Asks TCP clients for a sign: segments that fit no connection, which a client answers with an
 * acknowledgement of what it expects (RFC 9293 section 3.10.7.4, first step).
 *
 * A live connection takes nothing from such a segment. Linux (tcp_validate_incoming()) and gVisor
 * (handleRcvdSegment()) drop it for its sequence number. XNU and FreeBSD (tcp_input()) drop it if
 * that is ahead, and ignore its window if it is behind. For lwIP, see WINDOW in tickle.c.
 */
#ifndef XG_TICKLE_H
#define XG_TICKLE_H

#include "packet/services.h"
#include "packet/xg_types.h"

/* Of one client: sequence and acknowledgement number each 0 or 2^31. Connection tracking between
 * here and the client lets pass what it takes for old, which is one half of all numbers
 * (tcp_in_window() of nf_conntrack_proto_tcp.c). */
#define XG_TICKLE_SEGMENTS 4

struct xg_tickle {
	int fd;		/* raw socket of `family` that writes whole IP packets */
	int family;	/* 4 or 6 */
	const struct xg_service *services;	/* by slot; port 0: its clients are left alone */
	__u32 service_count;
	__u32 share;	/* of the clients: those whose CRC-32 leaves this ... */
	__u32 shares;	/* ... when divided by that, at least 1 */
};

/* Sends to the clients of `count` packed keys (struct xg_key4 or xg_key6), in this share. Returns
 * to how many; what the kernel refuses of one client is lost. */
__u32 xg_tickle_send(const struct xg_tickle *tickle, const void *keys, __u32 count);

/* Sends to the clients of `count` events of their packets, whatever the share. Their numbers are
 * known, so only the one of the four segments is sent that lies behind both. With `resets`, each
 * gets the reset that a stack would send for its packet (RFC 9293 section 3.5.2). */
void xg_tickle_send_known(const struct xg_tickle *tickle, const struct xg_event *events,
			  __u32 count, int resets);

#endif
