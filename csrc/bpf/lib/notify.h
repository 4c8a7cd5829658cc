/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Sends events about packets to the agent.
 */
#ifndef XG_BPF_NOTIFY_H
#define XG_BPF_NOTIFY_H

#include "bpf/lib/session_maps.h"
#include "packet/decide.h"

/* Writes an event to the `packet_events` ring, and returns 0. The meaning of `detail` depends on
 * `kind`: it is a host id or a flag (the first union in struct xg_event). The function is global so
 * that the verifier checks it once. */
__noinline int notify_agent(const struct xg_packet *packet, __u8 kind, __u16 slot, __u16 detail,
			    int is_urgent)
{
	struct xg_event *event;
	__u32 address_be[4];

	if (!packet)
		return 0;
	event = bpf_ringbuf_reserve(&packet_events, sizeof(*event), 0);
	if (!event) {
		count(XG_COUNT_packet_events_lost);
		return 0;
	}
	__builtin_memcpy(address_be, packet->source_be, 16);
	if (packet->family == 4) {
		address_be[0] = address_be[3];
		address_be[2] = address_be[3] = 0;
	}
	event->kind = kind;
	event->family = packet->family;
	event->slot = slot;
	event->port_be = packet->source_port_be;
	event->detail = detail;
	event->seq = packet->seq;
	event->ack = packet->ack;
	__builtin_memcpy(event->address, address_be, 16);
	event->at_ns = monotonic_ns();
	bpf_ringbuf_submit(event, wakeup_flags(the_config(), &packet_events, is_urgent));
	return 0;
}

/* Claims a session for which xg_sock_is_claimable() holds. */
static __always_inline void notify_claim(const struct xg_packet *packet, __u16 slot,
					 enum xg_sock_state sock_state, int is_urgent)
{
	/* These are the values of `is_nat` in struct xg_event. */
	const __u16 is_nat =
		sock_state == XG_SOCK_NAT ? 1 : sock_state == XG_SOCK_REWRITTEN ? 2 : 0;

	notify_agent(packet, XG_EVENT_CLAIM, slot, is_nat, is_urgent);
}

/* Reports a miss. A UDP miss is urgent, because its datagrams are flooded only for a short time. */
static __always_inline void notify_miss(const struct xg_packet *packet, __u16 slot, int needs_agent)
{
	notify_agent(packet, XG_EVENT_MISS, slot, needs_agent, packet->protocol == XG_PROTO_UDP);
}

#endif
