/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Handles packets without ports, both from the router and from the tunnel.
 *
 * These are later fragments, which follow their first fragment, and ICMP errors, which go to the
 * owner of the session that they quote. No stack replies to either kind, so a wrong decision costs
 * a packet but never a connection. These packets cause no events for the agent, so a forged ICMP
 * error cannot create a claim.
 *
 * The __noinline functions here are global, so that the verifier checks each once and not once for
 * each path to it. As global functions, they must check their pointer arguments for NULL.
 */
#ifndef XG_BPF_PORTLESS_H
#define XG_BPF_PORTLESS_H

#include "bpf/lib/fragments.h"
#include "packet/portless.h"
#include "bpf/lib/accepted_syns.h"
#include "bpf/lib/detour.h"
#include "bpf/lib/rate_limits.h"
#include "bpf/lib/tunnel.h"

/* Returns whether a packet with this mark goes to all hosts. The third host of a detour decides
 * that itself, and applies its own rate limit. */
static __always_inline int is_for_all_hosts(__u8 mark)
{
	return (mark & XG_MARK_FLOOD) || (mark & XG_MARK_DETOUR) == XG_MARK_RELAY;
}

/* Sends a later fragment to the hosts that got its first fragment. */
static __always_inline enum xg_verdict
forward_later_fragment(struct xdp_md *ctx, struct xg_config *cfg, struct xg_packet *packet,
		       const struct first_fragment *first)
{
	/* A later fragment of a flooded packet is charged to the rate limit for new flows. A packet
	 * storm may exhaust that limit, but live clients hardly suffer from that, because their
	 * segments are rarely fragmented. */
	if (is_for_all_hosts(first->mark) && !rate_limit_allows(cfg, XG_LIMIT_NEW))
		return XG_COUNT_fragment_over_budget;
	packet->source_port_be = first->source_port_be;
	packet->destination_port_be = first->destination_port_be;
	if (first->by_loop && redirect_with_note(ctx, packet, first->template_index, first->mark))
		return XG_REDIRECTED;
	return encapsulate(ctx, packet, first->template_index, first->mark,
			   XG_COUNT_fragment_forwarded);
}

/* Handles a later fragment from the router. */
__noinline enum xg_verdict handle_later_fragment(struct xdp_md *ctx, struct xg_packet *packet)
{
	struct xg_config *cfg = the_config();
	struct first_fragment *first;

	if (!cfg || !packet || !is_vip(packet))
		return XG_COUNT_passed_fragment;
	first = first_fragment_of(packet);
	if (!first)
		return XG_COUNT_fragment_unknown;
	if (first->template_index == XG_NO_TEMPLATE)
		return XG_COUNT_passed_fragment;
	return forward_later_fragment(ctx, cfg, packet, first);
}

/* Parses an ICMP packet and returns an xg_portless. For an ICMP error, it stores the quoted session
 * in `packet`. */
__noinline int read_icmp(struct xdp_md *ctx, struct xg_packet *packet)
{
	void *data = (void *)(long)ctx->data;
	void *end = (void *)(long)ctx->data_end;

	if (!packet)
		return XG_PORTLESS_NONE;
	return xg_read_icmp(data + XG_MASKED(packet->l4_offset, 0x7ff), end, packet);
}

/* Returns whether the service at the packet's destination is in observe mode. With port and
 * protocol 0, it returns whether all services of the VIP are in that mode. The service is looked up
 * again, because keeping a pointer in the callers would take too much stack. */
__noinline int is_observed(const struct xg_packet *packet, __u16 port_be, __u8 protocol)
{
	const struct xg_service *service;

	if (!packet)
		return 0;
	service = service_at(packet->destination_be, port_be, protocol);
	return service && (service->flags & XG_SERVICE_OBSERVE);
}

/* Handles an ICMP error from the router that quotes `session`. */
static __always_inline enum xg_verdict handle_icmp_error(struct xdp_md *ctx, struct xg_config *cfg,
							 struct xg_packet *session, __u16 slot)
{
	struct found found = {};
	enum xg_decision decision;

	found.hash = session_hash(session, slot);
	/* Always probe both buckets. Otherwise the verifier of Linux 6.1 wrongly concludes, across
	 * the call of find_kernel_session(), that the packet cannot be a stray, and removes that
	 * branch. The golden packets in tests/vm/guest61 detect that verifier bug. The alternative,
	 * doing the socket lookup first, would take too much stack. */
	find_session_in(session, slot, &found, 1);
	decision = xg_decide(session, found.meta, cfg->host);
	/* The error is for this host if any socket other than a listener matches the quoted
	 * session. No window check is needed here, because the kernel checks the quoted sequence
	 * number itself. */
	if (xg_is_settled(decision) || find_local_session(ctx, session) != XG_SOCK_NONE)
		return XG_COUNT_passed_icmp_own;
	if (is_observed(session, session->destination_port_be, session->protocol))
		return XG_COUNT_observed_icmp;
	if (decision == XG_DECIDE_STRAY && found.template_index != XG_NO_TEMPLATE)
		return encapsulate(ctx, session, found.template_index, 0,
				   XG_COUNT_icmp_forwarded);
	if (has_detour())
		return decision == XG_DECIDE_STRAY || rate_limit_allows(cfg, XG_LIMIT_NEW) ?
			       send_on_detour(ctx, session, 0, XG_COUNT_icmp_forwarded) :
			       XG_COUNT_icmp_dropped;
	if (cfg->flood_template == XG_NO_TEMPLATE || !rate_limit_allows(cfg, XG_LIMIT_NEW))
		return XG_COUNT_icmp_dropped;
	return encapsulate(ctx, session, cfg->flood_template, XG_MARK_FLOOD,
			   XG_COUNT_icmp_flooded);
}

/* Handles a packet from the router that the parser rejected for `reason`. */
__noinline enum xg_verdict handle_portless(struct xdp_md *ctx, struct xg_packet *packet, int reason)
{
	struct xg_config *cfg = the_config();
	struct xg_service *service;
	int found;

	if (!cfg || !packet)
		return XG_COUNT_passed_unparsed;
	found = xg_portless_of(reason, packet);
	if (found == XG_PORTLESS_NONE || !is_vip(packet))
		return XG_COUNT_passed_unparsed;
	if (found == XG_PORTLESS_TINY)
		return is_observed(packet, 0, 0) ? XG_COUNT_observed_drop :
						   XG_COUNT_dropped_tiny_fragment;
	found = read_icmp(ctx, packet);
	if (found != XG_PORTLESS_ERROR)
		return found == XG_PORTLESS_ECHO ? XG_COUNT_passed_echo : XG_COUNT_passed_icmp;
	service = service_at(packet->destination_be, packet->destination_port_be,
			     packet->protocol);
	if (!service)
		return XG_COUNT_passed_icmp;
	return handle_icmp_error(ctx, cfg, packet, service->slot);
}

/* Classifies a packet without ports that another host sent here. Only a detour is passed on. */
static __always_inline enum xg_verdict
classify_inner_portless(struct xdp_md *ctx, struct xg_config *cfg, const struct xg_tunnel *tunnel,
			struct xg_packet *inner)
{
	struct first_fragment *first;
	struct xg_service *service;
	__u32 owner;

	if (inner->fragment == XG_FRAGMENT_LATER) {
		/* The hosts may have their own VXLAN or IP-in-IP network, with the same headers. */
		if (!is_vip(inner))
			return XG_COUNT_tunnel_no_service;
		first = first_fragment_of(inner);
		if (first && first->template_index != XG_NO_TEMPLATE &&
		    !(first->mark & XG_MARK_RELAY) && is_detour(tunnel))
			return forward_later_fragment(ctx, cfg, inner, first);
		return first && first->template_index == XG_NO_TEMPLATE ?
			       XG_COUNT_delivered_fragment : XG_COUNT_fragment_refused;
	}
	if (xg_portless_of(XG_PARSE_NOT_TRANSPORT, inner) != XG_PORTLESS_ICMP ||
	    read_icmp(ctx, inner) != XG_PORTLESS_ERROR)
		return XG_COUNT_tunnel_malformed;
	service = service_at(inner->destination_be, inner->destination_port_be, inner->protocol);
	if (!service)
		return XG_COUNT_tunnel_no_service;
	/* For a unicast error about UDP, trust the sender's table, as is done for UDP datagrams. An
	 * unconnected socket could not confirm that the session is local. */
	if (!tunnel->is_search && inner->protocol == XG_PROTO_UDP)
		return XG_COUNT_delivered_icmp;
	if (find_local_session(ctx, inner) != XG_SOCK_NONE)
		return XG_COUNT_delivered_icmp;
	owner = is_detour(tunnel) ? template_of_owner(inner, service->slot) : XG_NO_TEMPLATE;
	return owner == XG_NO_TEMPLATE ?
		       XG_COUNT_icmp_unknown :
		       encapsulate(ctx, inner, owner, XG_MARK_HOP, XG_COUNT_icmp_forwarded);
}

#endif
