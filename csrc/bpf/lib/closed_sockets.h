/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Recognises the late segments of a TCP connection whose socket has closed on this host.
 *
 * A reset destroys a socket at once, even one in TIME_WAIT, while a distant client still has a
 * round trip's worth of data, acknowledgements and FINs under way. It also answers each segment of
 * an abandoned download with a reset. These segments belong to the local stack. Without a record,
 * they would look like those of another host's session, and would be flooded.
 *
 * So the sockops program stores the socket's last numbers in the word of its flow slot that held
 * its SYN (accepted_syns.h). The record needs no agent and no timeout. It lasts until another
 * connection uses the slot, which takes 50 s on average at 20,000 connections a second.
 *
 * The client may have reused its port for a connection with another host, whose segments must not
 * match. That host has chosen its own initial sequence number (RFC 6528), so the chance that they
 * acknowledge one of this socket's last 128 KiB is 1 in 32,768. A reset without ACK must repeat a
 * number that this socket has acknowledged, whereas the client's new numbers are higher. Even a
 * match counts only while the table does not show the session as open elsewhere.
 */
#ifndef XG_BPF_CLOSED_SOCKETS_H
#define XG_BPF_CLOSED_SOCKETS_H

#include "bpf/lib/open_sockets.h"

/* How far a late segment's sequence number may be from the socket's, in units of 64 KiB. These
 * 16 MiB are a round trip of 300 ms at 450 Mbit/s. */
#define LATE_SEQ_UNITS 256
#define UNACKED_UNITS_MAX 255

union closed_socket {
	struct {
		__u32 sent : 24;	/* snd_nxt in units of 256 bytes, rounded down. */
		__u32 unacked : 8;	/* The data in flight in units of 64 KiB, rounded down. */
		__u16 received;		/* The upper 16 bits of rcv_nxt. */
		/* The inverted upper bits of the session's keyed hash. The word therefore never
		 * counts as the session's accepted SYN. */
		__u16 tag;
	};
	__u64 word;
};

static __always_inline __u16 closed_tag(__u64 hash)
{
	return ~hash >> 48;
}

static __always_inline void record_closed_socket(__u64 hash, __u32 snd_una, __u32 snd_nxt,
						 __u32 rcv_nxt)
{
	const __u32 unacked = (snd_nxt - snd_una) >> 16;
	const union closed_socket closed = {
		.sent = snd_nxt >> 8,
		.unacked = unacked < UNACKED_UNITS_MAX ? unacked : UNACKED_UNITS_MAX,
		.received = rcv_nxt >> 16,
		.tag = closed_tag(hash),
	};
	struct flow_slot *slot = flow_slot_of(hash);

	if (slot)
		*(volatile __u64 *)&slot->accepted_syn = closed.word;
}

/* Returns whether the word of a flow slot has the closed socket of the session with this hash. */
static __always_inline int is_closed_socket(__u64 word, __u64 hash)
{
	return word && (union closed_socket){ .word = word }.tag == closed_tag(hash);
}

/* Returns whether a reset without ACK is older than the SYN that is recorded in `word`. A client
 * that reuses its port at once still resets the earlier connection's segments, after its new SYN
 * has replaced the record. The new initial number is higher, because it follows a clock (RFC 6528).
 * No stack answers a reset. */
static __always_inline int precedes_syn(const struct xg_packet *packet, __u64 word, __u64 hash)
{
	return !((word ^ hash) & SYN_TAG) && !(word & SYN_NAT) &&
	       (packet->tcp_flags & (XG_TCP_RST | XG_TCP_ACK)) == XG_TCP_RST &&
	       (__s32)(packet->seq - (__u32)word) < 0;
}

/* Returns whether a packet belongs to a connection whose socket has closed here. The function is
 * global so that the verifier checks it once. */
__noinline int is_late_segment(const struct xg_packet *packet, __u64 hash)
{
	struct flow_slot *slot = flow_slot_of(hash);
	union closed_socket closed;
	__u32 ack_behind;
	__s16 seq_ahead;

	if (!packet || !slot || packet->protocol != XG_PROTO_TCP ||
	    (packet->tcp_flags & XG_TCP_SYN))
		return 0;
	closed.word = XG_LOAD64(&slot->accepted_syn);
	if (precedes_syn(packet, closed.word, hash))
		return 1;
	seq_ahead = (__s16)((packet->seq >> 16) - closed.received);
	if (!is_closed_socket(closed.word, hash) || seq_ahead < -LATE_SEQ_UNITS)
		return 0;
	if (!(packet->tcp_flags & XG_TCP_ACK))
		return seq_ahead <= 0;
	/* One more unit covers the rounding, and another the ACKs that were overtaken. */
	ack_behind = ((__u32)closed.sent << 8 | 0xff) - packet->ack;
	return seq_ahead <= LATE_SEQ_UNITS && ack_behind >> 16 < closed.unacked + 2u;
}

#endif
