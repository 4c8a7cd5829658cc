/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Defines the rules by which a host hands new connections to other hosts, in BPF and user space.
 *
 * The agent writes the rules while packets flow, without any ordering. A reader may therefore pick
 * a host that was a taker a moment ago, which is harmless because that host returns the packet.
 * bpf/lib/hand_off.h describes the mechanism.
 */
#ifndef XG_HAND_OFF_H
#define XG_HAND_OFF_H

#include "packet/decide.h"
#include "packet/header_template.h"

/* The most takers of one service. */
#define XG_TAKERS 62
/* The most prefixes whose clients are never handed off. They are searched one by one. */
#define XG_EXEMPT_PREFIXES 64

/* The reason why a host does not want the new connections of a service. */
enum xg_refusal {
	XG_REFUSAL_NONE,
	XG_REFUSAL_DRAINING,
	XG_REFUSAL_CHECK_FAILED,
	XG_REFUSAL_NO_VIP,
	XG_REFUSAL_NO_LISTENER,
	XG_REFUSAL_BUSY,	/* Only the state files of version 0.2.0 have this. */
};

/* What the XDP program's lookup of a service's listener means. */
enum xg_listener {
	/* The lookup has never found one, so a failure proves nothing: the listener may be in a VRF
	 * or behind TPROXY. */
	XG_LISTENER_UNSEEN,
	XG_LISTENER_EXPECTED,	/* A failed lookup means that the listener is gone. */
	XG_LISTENER_IGNORED,	/* A NAT rule decides who serves the connections. */
};

struct xg_hand_off_rule {
	__u8 count;		/* The number of used entries in `takers`. */
	/* The number of takers, at the start of `takers`, that are known to serve clients. The
	 * others are the last choice, and get only connections that find no listener here. */
	__u8 preferred;
	__u8 refusal;		/* The enum xg_refusal that the agent has found. */
	__u8 listener;		/* enum xg_listener; the XDP program turns UNSEEN into EXPECTED. */
	/* The enum xg_refusal that the XDP program's last lookup of the listener has found. */
	__u8 listener_refusal;
	__u8 reserved;
	__u16 takers[XG_TAKERS];	/* The ids of the other hosts that offer the service. */
};

struct xg_prefix {
	__u32 address_be[4];	/* IPv6, or v4-mapped */
	__u32 mask_be[4];
};

struct xg_hand_off {
	__u32 is_on;
	__u32 exempt_count;
	/* When the XDP program last handed off a connection, or 0 if that was long ago. */
	__u32 handed_off_at_ms;
	__u32 reserved[29];
	struct xg_prefix exempt[XG_EXEMPT_PREFIXES];
	struct xg_hand_off_rule rules[XG_SERVICES];	/* Indexed by the service's slot. */
};

struct xg_taker_key {
	__u16 slot;
	__u16 host;
};

/* The hand-offs since the taker's last success. A hand-off counts as failed until it succeeds,
 * because some failures cause no packet here: a client that the taker resets sends nothing more. */
struct xg_taker_failures {
	__u64 first_ns;		/* CLOCK_MONOTONIC */
	__u64 last_ns;
	__u64 count;
};

/* Returns whether the hand-off concerns a packet for which xg_decide() gave `decision`. */
XG_INLINE int xg_may_hand_off(const struct xg_packet *packet, const struct xg_service *service,
			      enum xg_decision decision)
{
	if (service->flags & XG_SERVICE_OBSERVE)
		return 0;
	if (packet->protocol == XG_PROTO_UDP)
		return service->flags & XG_SERVICE_CONNECTIONS;
	return decision == XG_DECIDE_NEW_SYN || decision == XG_DECIDE_OWN_UNCHECKED;
}

XG_INLINE int xg_refusal_of(const struct xg_hand_off_rule *rule)
{
	return rule->refusal ? rule->refusal : rule->listener_refusal;
}

XG_INLINE int xg_is_exempt(const struct xg_hand_off *hand_off, const struct xg_packet *packet)
{
	for (__u32 i = 0; i < XG_EXEMPT_PREFIXES && i < hand_off->exempt_count; i++) {
		const struct xg_prefix *prefix = &hand_off->exempt[i];
		__u32 difference = 0;

		for (int word = 0; word < 4; word++)
			difference |= (packet->source_be[word] & prefix->mask_be[word]) ^
				      prefix->address_be[word];
		if (!difference)
			return 1;
	}
	return 0;
}

/* Returns how many takers may get a service's connections. */
XG_INLINE __u32 xg_usable_takers(const struct xg_hand_off_rule *rule)
{
	return rule->listener_refusal == XG_REFUSAL_NO_LISTENER ? rule->count : rule->preferred;
}

/* Returns the host that gets a connection after `tries` other attempts, or XG_HOST_UNOWNED. */
XG_INLINE __u16 xg_taker(const struct xg_hand_off_rule *rule, const struct xg_packet *packet,
			 __u32 tries)
{
	const __u32 usable = xg_usable_takers(rule), preferred = rule->preferred;
	const __u32 turn = (xg_flow_hash(packet) >> 16) + tries;
	__u32 index;

	if (tries >= preferred && usable > preferred)
		index = preferred + turn % (usable - preferred);
	else if (preferred)
		index = turn % preferred;
	else
		return XG_HOST_UNOWNED;
	index = XG_MASKED(index, 63);
	return index < XG_TAKERS ? rule->takers[index] : XG_HOST_UNOWNED;
}

#endif
