/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Defines the note that the XDP program attaches to a frame for the AF_XDP loop. The note names the
 * outer headers that the XDP program has chosen.
 *
 * The note replaces the frame's Ethernet header. The loop then sends the packet with those headers,
 * in fragments if necessary. The loop could not choose the headers itself, because a later fragment
 * has no ports, and because the rate limit for a miss is applied in the XDP program.
 *
 * The frame's head is not moved up to the IP header, because that may fail if the driver leaves no
 * headroom (move_head() in bpf/lib/tunnel.h). The note gives the distance instead.
 *
 * A forged note from the network has no effect. Only the loop's forwarder accepts notes (struct
 * xg_forwarder), and the XDP program redirects only frames that arrived as IP to the loop.
 */
#ifndef XG_LOOP_NOTE_H
#define XG_LOOP_NOTE_H

#include "packet/packet_parse.h"

/* The EtherType that identifies a note. IEEE 802 reserves this value for local experiments. */
#define XG_NOTE_ETHERTYPE 0x88b5

struct xg_note {
	__u16 template_index;
	__u16 source_port_be;	/* The session's ports, which determine the outer source port. */
	__u16 destination_port_be;
	/* The number of bytes between the note and the IP header: VLAN tags, or the outer headers
	 * of a tunnel packet. */
	__u16 gap;
	__u8 mark;		/* XG_MARK_* */
	__u8 reserved[3];
	__u16 ethertype_be;
} XG_UNALIGNED;

_Static_assert(sizeof(struct xg_note) == XG_ETH_LEN, "it takes an Ethernet header's place");

#endif
