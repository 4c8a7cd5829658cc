/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Sends tickle ACKs, which elicit an ACK from an idle TCP client.
 *
 * A tickle is a segment outside the client's window. The client replies with an ACK that carries
 * the sequence number it expects (RFC 9293 section 3.10.7.4, first step).
 *
 * A tickle does not harm a live connection. Linux (tcp_validate_incoming()) and gVisor
 * (handleRcvdSegment()) drop it because of its sequence number. XNU and FreeBSD (tcp_input()) drop
 * it if the sequence number is ahead, and ignore its window if the number is behind. lwIP adopts
 * the tickle's window, so a tickle advertises an open one (WINDOW in tickle.c).
 */
#ifndef XG_TICKLE_H
#define XG_TICKLE_H

#include "raw/raw_send.h"

/* The number of segments that each client gets: one for every combination of 0 and 2^31 as the
 * sequence and acknowledgement number. Connection tracking on the path passes a segment only if its
 * numbers are behind the connection's current ones (tcp_in_window() in nf_conntrack_proto_tcp.c).
 * Whatever the current number is, either 0 or 2^31 is behind it, so one of the four segments gets
 * through. */
#define XG_TICKLE_SEGMENTS 4

/* Tickles the clients in this host's share of `count` packed keys (struct xg_key4 or xg_key6).
 * The hosts divide the clients into `shares` groups, at least 1, by the CRC-32 of their key modulo
 * `shares`. This host tickles the group with the number `share`.
 *
 * `with_syn` sends SYN-ACKs, for sessions that have a DNAT entry on this host. Conntrack would take
 * a plain ACK for a new connection, which clashes with that entry and so gets another source port.
 * A SYN-ACK creates no entry, and conntrack on the path lets it pass (tcp_conntracks in
 * nf_conntrack_proto_tcp.c). The client replies with a challenge ACK (RFC 5961 section 4.2).
 *
 * Returns the number of clients tickled. Packets that the kernel rejects are dropped. */
__u32 xg_tickle_send(const struct xg_raw_sender *sender, const void *keys, __u32 count, __u32 share,
		     __u32 shares, int with_syn);

/* Tickles the clients of `count` packet events, regardless of the share. An event contains the
 * client's sequence and acknowledgement numbers, so only one of the four segments is needed: the
 * one that is behind both numbers. With `resets`, each client instead gets the reset that a TCP
 * stack would send in reply to its packet (RFC 9293 section 3.5.2).
 *
 * If the server's sequence number is less than one window below 0 or 2^31, that one segment is
 * nearly 2^31 behind. Connection tracking then takes it to be beyond the window's upper end, and
 * marks it invalid. With a window of 64 KiB, this happens to one connection in 32,768. */
void xg_tickle_send_known(const struct xg_raw_sender *sender, const struct xg_event *events,
			  __u32 count, int resets);

#endif
