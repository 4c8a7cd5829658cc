/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Marks a local session when its first stray arrives, and records which host forwards its strays.
 */
#ifndef XG_BPF_STRAY_TRACKING_H
#define XG_BPF_STRAY_TRACKING_H

#include "bpf/lib/hand_off_maps.h"
#include "bpf/lib/udp_sessions.h"
#include "bpf/lib/stray_maps.h"
#include "packet/decide.h"

#define ERR_EXISTS 17	/* linux/errno.h */

/* Returns whether the packet is a reset without ACK. A client sends such a reset when it receives a
 * segment for a connection that it does not have (RFC 9293, section 3.10.7.1). */
static __always_inline int is_reset_without_ack(const struct xg_packet *packet)
{
	return (packet->tcp_flags & (XG_TCP_RST | XG_TCP_ACK)) == XG_TCP_RST;
}

/* Fills a history event with the packet's session. */
static __always_inline void fill_anomaly(const struct xg_packet *packet, __u32 slot,
					 struct xg_event *event)
{
	event->family = packet->family;
	event->slot = (__u16)slot;
	event->port_be = packet->source_port_be;
	if (packet->family == 4)
		__builtin_memcpy(event->address, &packet->source_be[3], 4);
	else
		__builtin_memcpy(event->address, packet->source_be, 16);
}

/* Returns whether the session's end will be reported, so that its mark gets removed. For UDP, this
 * is true only for a confirmed client (udp_sessions.h). */
static __always_inline int is_close_reported(const struct xg_packet *packet)
{
	struct xg_client_key client = {};

	if (packet->protocol == XG_PROTO_TCP)
		return 1;
	client_key_of(packet, &client);
	return bpf_map_lookup_elem(&answered_clients, &client) != NULL;
}

/* The bits of track_stray()'s `how`. */
#define STRAY_FLOODED 0x01	/* The sender found no owner in its table. */
#define STRAY_TAKEN 0x02	/* The session was handed to this host, and is not "kept". */

/* Does the work of record_stray(). The function is global so that the verifier checks it once. */
__noinline int track_stray(const struct xg_packet *packet, __u32 slot,
			   enum xg_sock_state sock_state, __u32 from, __u32 how)
{
	struct xg_event event = {};
	struct xg_strayed_key key;
	struct strayed *seen;

	if (!packet)
		return 0;
	fill_anomaly(packet, slot, &event);
	event.host = (__u16)from;
	event.was_flooded = how & STRAY_FLOODED;
	key_of(&event, &key);
	seen = bpf_map_lookup_elem(&strayed, &key);
	if (seen && is_reset_without_ack(packet))
		seen->is_disowned = 1;
	if (!xg_sock_is_claimable(sock_state) ||
	    (seen && (seen->host == from || seen->moves >= MOVES_MAX)))
		return 0;
	event.at_ns = tai_ns();
	if (seen) {
		event.kind = XG_EVENT_MOVED;
		seen->host = (__u16)from;
		seen->moves++;
	} else if (!is_close_reported(packet)) {
		return 0;
	} else {
		struct strayed mark = { .since_ns = event.at_ns, .host = (__u16)from };

		int refused = bpf_map_update_elem(&strayed, &key, &mark, BPF_NOEXIST);

		if (refused) {
			/* EEXIST means that another CPU added the mark first. */
			if (refused != -ERR_EXISTS)
				count(XG_COUNT_odd_events_lost);
			return 0;
		}
		count_mark(&key, 1);
		event.kind = how & STRAY_TAKEN ? XG_EVENT_HANDED_OFF : XG_EVENT_STRAYED;
		if (how & STRAY_TAKEN)
			COUNT_OUTCOME(slot, taken);
		else
			COUNT_OUTCOME(slot, kept);
	}
	record_anomaly(&event);
	return 0;
}

/* Records a stray of a local session. `sock_state` is the result of the socket lookup, and `from`
 * is the host that sent the packet. `is_search` means that this sender flooded the packet. */
static __always_inline void record_stray(const struct xg_packet *packet, __u32 slot,
					 enum xg_sock_state sock_state, __u32 from, int is_search)
{
	__u32 how = is_search ? STRAY_FLOODED : 0;

	if (hands_off() && was_taken(session_hash(packet, slot)))
		how |= STRAY_TAKEN;
	track_stray(packet, slot, sock_state, from, how);
}

#endif
