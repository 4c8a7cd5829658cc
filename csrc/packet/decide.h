/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Implements the decision table for a service's packet that arrived without a tunnel header.
 *
 * The functions are pure. They take the packet and its session table entry, and return a
 * decision. The XDP program, the C forwarder and `explain` all use this code.
 * docs/internals/decision-table.md lists the rows with their reasons.
 */
#ifndef XG_DECIDE_H
#define XG_DECIDE_H

#include "packet/packet_parse.h"
#include "packet/services.h"
#include "packet/session_lookup.h"
#include "packet/stats.h"
#include "packet/xg_types.h"

/* The result of the socket lookup for one segment of a session. The reply to a socket query carries
 * these values. Test a state by its name, or with one of the three functions below. */
enum xg_sock_state {
	XG_SOCK_NONE = 0, /* No socket but a listener matches these addresses and ports. */
	/* A socket with these addresses and ports exists, but the segment is outside its window.
	 * That does not show whether this host has the session. */
	XG_SOCK_OUT_OF_WINDOW,
	/* The connection is opening or closing, or uses a SYN cookie. The session is local, but
	 * this host does not claim it. */
	XG_SOCK_TRANSIENT,
	/* A full socket (not a request or TIME_WAIT socket) has the session. */
	XG_SOCK_ESTABLISHED,
	/* A NAT rule sends the session to a proxy elsewhere. The session counts as established. */
	XG_SOCK_NAT,
	/* Conntrack has rewritten only the client's port or address, so the proxy's socket is here
	 * but has other ports than the packets. The session is followed like one behind NAT. */
	XG_SOCK_REWRITTEN,
};

/* Returns whether the local kernel has the session, so that the packet belongs here. */
XG_INLINE int xg_sock_is_local(enum xg_sock_state state)
{
	return state != XG_SOCK_NONE && state != XG_SOCK_OUT_OF_WINDOW;
}

/* Returns whether the session is local and open, so that this host may claim it. */
XG_INLINE int xg_sock_is_claimable(enum xg_sock_state state)
{
	return xg_sock_is_local(state) && state != XG_SOCK_TRANSIENT;
}

/* Returns whether the session is open in conntrack, and no socket has its addresses and ports. */
XG_INLINE int xg_sock_is_translated(enum xg_sock_state state)
{
	return state == XG_SOCK_NAT || state == XG_SOCK_REWRITTEN;
}

/* What the session table alone shows about a packet. This is the result of xg_decide(). */
enum xg_decision {
	/* These need no socket lookup, and xg_table_verdict() returns their verdicts. */
	XG_DECIDE_NO_FLAGS,	/* The TCP segment has no SYN, ACK or RST flag. */
	XG_DECIDE_NEW_SYN,	/* The SYN matches no open session. */
	XG_DECIDE_NEW_UDP,	/* The datagram matches no session. */
	XG_DECIDE_UNOWNED,	/* The session's entry names no host. */
	XG_DECIDE_OWN_UNCHECKED,	/* The table names this host, for a SYN or a datagram. */

	XG_DECIDE_FORWARD_SYN,	/* Encapsulate to the owner without a socket lookup. */

	/* A local socket overrides these, and xg_local_verdict() then returns their verdicts. */
	XG_DECIDE_STRAY,	/* The table names another host. Forward the packet to that host. */
	XG_DECIDE_OWN,		/* The table names this host. Without a socket, flood the packet. */
	XG_DECIDE_MISS,		/* The table lacks the session. Flood the packet. */
};

XG_INLINE int xg_is_syn(const struct xg_packet *packet)
{
	return packet->protocol == XG_PROTO_TCP &&
	       (packet->tcp_flags & (XG_TCP_SYN | XG_TCP_ACK | XG_TCP_RST)) == XG_TCP_SYN;
}

/* Decides for a packet whose session is not in the table. */
XG_INLINE enum xg_decision xg_decide_absent(const struct xg_packet *packet)
{
	if (packet->protocol == XG_PROTO_UDP)
		return XG_DECIDE_NEW_UDP;
	return xg_is_syn(packet) ? XG_DECIDE_NEW_SYN : XG_DECIDE_MISS;
}

/* Decides for a SYN with the addresses and ports of another host's session. The SYN is forwarded,
 * because the owner's kernel can distinguish a delayed SYN from a client that lost its connection.
 * If the session is closed, the SYN is passed instead: the client is reusing its port, and any host
 * may serve the new connection. */
XG_INLINE enum xg_decision xg_decide_reused(__u64 meta)
{
	return (xg_meta_flags(meta) & XG_META_LINGER) ? XG_DECIDE_NEW_SYN : XG_DECIDE_FORWARD_SYN;
}

/* Decides by the session table. `meta` is the meta word (xg_types.h) of the session's table entry,
 * or 0 if the session has no valid entry. */
XG_INLINE enum xg_decision xg_decide(const struct xg_packet *packet, __u64 meta, __u16 own_host)
{
	__u16 owner = xg_meta_owner(meta);

	if (packet->protocol == XG_PROTO_TCP &&
	    !(packet->tcp_flags & (XG_TCP_SYN | XG_TCP_ACK | XG_TCP_RST)))
		return XG_DECIDE_NO_FLAGS;
	if (meta == 0)
		return xg_decide_absent(packet);
	/* The agent never stores this owner. It comes only from a replay's session file, or from an
	 * application that fills its own table. */
	if (owner == XG_HOST_UNOWNED)
		return XG_DECIDE_UNOWNED;
	if (owner != own_host)
		return xg_is_syn(packet) ? xg_decide_reused(meta) : XG_DECIDE_STRAY;
	/* The table may lag behind the sockets, so an entry alone does not make a session local. */
	if (packet->protocol == XG_PROTO_UDP || xg_is_syn(packet))
		return XG_DECIDE_OWN_UNCHECKED;
	return XG_DECIDE_OWN;
}

/* Returns the host that has claimed the addresses and ports of a UDP packet, or -1. `decision` is
 * the result of xg_decide() for `meta`. */
XG_INLINE int xg_claimed_by(enum xg_decision decision, __u64 meta)
{
	return decision == XG_DECIDE_OWN_UNCHECKED || decision == XG_DECIDE_STRAY ?
		       xg_meta_owner(meta) :
		       -1;
}

/* Returns whether to decode the connection id of a UDP packet with this `decision`. The id is more
 * reliable than the addresses and ports, which another client may have used before. */
XG_INLINE int xg_needs_quic_id(const struct xg_service *service, enum xg_decision decision)
{
	return (service->flags & XG_SERVICE_QUIC) &&
	       (decision == XG_DECIDE_OWN_UNCHECKED || decision == XG_DECIDE_STRAY ||
		decision == XG_DECIDE_NEW_UDP);
}

/* Returns whether the connection id overrides the session table, which it does if it names another
 * host than both this one and `claimed_by`, the owner in the table. `named` is the host in the id,
 * or negative if there is none. */
XG_INLINE int xg_id_overrides(int claimed_by, int named, __u16 own_host)
{
	return named >= 0 && named != own_host && named != claimed_by;
}

/* Returns whether the table shows the session as open on another active host. Such an entry is
 * newer than any SYN that this host accepted for the session, and so overrides that SYN. */
XG_INLINE int xg_is_elsewhere(enum xg_decision decision, __u64 meta)
{
	return decision == XG_DECIDE_STRAY && !(xg_meta_flags(meta) & XG_META_LINGER);
}

/* Returns the verdict for a decision that the table settles alone, and else XG_NO_VERDICT. */
XG_INLINE enum xg_verdict xg_table_verdict(enum xg_decision decision)
{
	switch (decision) {
	case XG_DECIDE_NO_FLAGS:
		return XG_COUNT_dropped_no_flags;
	case XG_DECIDE_NEW_SYN:
		return XG_COUNT_passed_syn;
	case XG_DECIDE_NEW_UDP:
		return XG_COUNT_passed_udp_new;
	case XG_DECIDE_UNOWNED:
		return XG_COUNT_passed_unowned;
	case XG_DECIDE_OWN_UNCHECKED:
		return XG_COUNT_passed_own;
	default:
		return XG_NO_VERDICT;
	}
}

XG_INLINE int xg_is_settled(enum xg_decision decision)
{
	return xg_table_verdict(decision) != XG_NO_VERDICT;
}

/* Returns the verdict for XG_DECIDE_STRAY, _OWN or _MISS if the local kernel has the session. */
XG_INLINE enum xg_verdict xg_local_verdict(enum xg_decision decision)
{
	if (decision == XG_DECIDE_OWN)
		return XG_COUNT_passed_own;
	return decision == XG_DECIDE_STRAY ? XG_COUNT_passed_stale_entry : XG_COUNT_passed_known;
}

#endif
