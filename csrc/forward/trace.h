/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Records the forwarder's steps for xg_explain().
 *
 * On the data path tracing is disabled at compile time, so the compiler removes these calls.
 */
#ifndef XG_TRACE_H
#define XG_TRACE_H

#include "forward/steps.h"
#include "packet/decide.h"
#include "packet/portless.h"
#include "packet/decap.h"
#include "packet/hand_off.h"

/* explain.c defines XG_TRACING as 1 and compiles the forwarder a second time. */
#ifndef XG_TRACING
#define XG_TRACING 0
#endif

static inline void xg_trace(const struct xg_forwarder *forwarder, enum xg_step_code code,
			    uint32_t value, uint32_t bound)
{
	struct xg_explanation *out = forwarder->explanation;

	if (XG_TRACING && out->step_count < XG_STEPS_MAX)
		out->steps[out->step_count++] = (struct xg_step){ code, value, bound };
}

/* Records the final step and returns `verdict`, for use in a return statement. */
static inline enum xg_verdict xg_traced(const struct xg_forwarder *forwarder,
					enum xg_step_code code, enum xg_verdict verdict)
{
	xg_trace(forwarder, code, 0, 0);
	return verdict;
}

/* Records a parsed packet that has ports, or the packet that an ICMP error quotes. */
static inline void xg_trace_packet(const struct xg_forwarder *forwarder, enum xg_step_code code,
				   const struct xg_packet *packet)
{
	struct xg_explanation *out = forwarder->explanation;

	if (!XG_TRACING)
		return;
	out->packet = *packet;
	out->has_packet = 1;
	if (packet->is_error)
		/* An ICMP error has no real TCP flags. The parser only set placeholders. */
		out->packet.tcp_flags = 0;
	xg_trace(forwarder, code, packet->protocol, packet->ip_len);
}

static inline void xg_trace_parse_error(const struct xg_forwarder *forwarder, int reason)
{
	static const enum xg_step_code codes[] = {
		[XG_PARSE_NOT_IP] = XG_STEP_not_ip,
		[XG_PARSE_TRUNCATED] = XG_STEP_truncated,
		[XG_PARSE_BAD_HEADER] = XG_STEP_bad_header,
		[XG_PARSE_FRAGMENT] = XG_STEP_fragment,
		[XG_PARSE_NOT_TRANSPORT] = XG_STEP_not_transport,
	};

	xg_trace(forwarder, codes[reason], 0, 0);
}

static inline void xg_trace_service(const struct xg_forwarder *forwarder,
				    const struct xg_service *service)
{
	if (service)
		xg_trace(forwarder, XG_STEP_service, service->slot, 0);
	else if (XG_TRACING && forwarder->explanation->is_tunnel)
		xg_trace(forwarder, XG_STEP_inner_no_service, 0, 0);
	else
		xg_trace(forwarder, XG_STEP_no_service, 0, 0);
}

static inline void xg_trace_kind(const struct xg_forwarder *forwarder,
				 const struct xg_packet *packet)
{
	enum xg_step_code code = xg_is_syn(packet) ? XG_STEP_opens : XG_STEP_segment;

	if (!packet->is_error)
		xg_trace(forwarder, packet->protocol == XG_PROTO_UDP ? XG_STEP_datagram : code, 0,
			 0);
}

static inline void xg_trace_entry(const struct xg_forwarder *forwarder,
				  const struct xg_packet *packet, __u64 meta)
{
	uint16_t owner = xg_meta_owner(meta);
	enum xg_step_code code = XG_STEP_other;

	if (meta == 0)
		code = XG_STEP_absent;
	else if (owner == XG_HOST_UNOWNED)
		code = XG_STEP_unowned;
	else if (owner == forwarder->host)
		code = XG_STEP_own;
	else if (xg_is_syn(packet) && (xg_meta_flags(meta) & XG_META_LINGER))
		code = XG_STEP_other_closed;
	xg_trace(forwarder, code, owner, 0);
}

/* Records the kind of packet and its table entry. `decision` is the result of xg_decide(). */
static inline void xg_trace_session(const struct xg_forwarder *forwarder,
				    const struct xg_packet *packet, __u64 meta,
				    enum xg_decision decision)
{
	if (decision == XG_DECIDE_NO_FLAGS) {
		xg_trace(forwarder, XG_STEP_no_flags, 0, 0);
		return;
	}
	if (packet->protocol == XG_PROTO_UDP && decision == XG_DECIDE_MISS)
		xg_trace(forwarder, XG_STEP_goes_on, 0, 0);
	else
		xg_trace_kind(forwarder, packet);
	xg_trace_entry(forwarder, packet, meta);
}

static inline void xg_trace_socket_lookup(const struct xg_forwarder *forwarder, int has_session)
{
	if (forwarder->kernel == XG_KERNEL_NO_SESSION)
		xg_trace(forwarder, XG_STEP_kernel_unknown, 0, 0);
	else if (!has_session)
		xg_trace(forwarder, XG_STEP_kernel_not_asked, 0, 0);
	else
		xg_trace(forwarder,
			 forwarder->kernel == XG_KERNEL_HAS_SESSION ? XG_STEP_kernel_knows :
								XG_STEP_kernel_assumed,
			 0, 0);
}

/* Calls xg_forward_kernel_has_session() and records its result. */
static inline int xg_traced_socket_lookup(const struct xg_forwarder *forwarder, __u64 meta)
{
	int has_session = xg_forward_kernel_has_session(forwarder, meta);

	xg_trace_socket_lookup(forwarder, has_session);
	return has_session;
}

/* Records and returns the enum xg_refusal for the new connections of the service in `slot`. */
static inline int xg_traced_refusal(const struct xg_forwarder *forwarder, uint16_t slot)
{
	static const enum xg_step_code codes[] = {
		[XG_REFUSAL_NONE] = XG_STEP_wanted,
		[XG_REFUSAL_DRAINING] = XG_STEP_refused_draining,
		[XG_REFUSAL_CHECK_FAILED] = XG_STEP_refused_check,
		[XG_REFUSAL_NO_VIP] = XG_STEP_refused_no_vip,
		[XG_REFUSAL_NO_LISTENER] = XG_STEP_refused_no_listener,
		[XG_REFUSAL_BUSY] = XG_STEP_refused_busy,
	};
	int refusal = xg_refusal_of(&forwarder->hand_off->rules[slot % XG_SERVICES]);

	xg_trace(forwarder, codes[refusal <= XG_REFUSAL_BUSY ? refusal : 0], 0, 0);
	return refusal;
}

/* Records the host that a QUIC connection id names. `index` is that host's template index. */
static inline void xg_trace_id(const struct xg_forwarder *forwarder, int id_host, uint16_t index)
{
	enum xg_step_code code = index == XG_NO_TEMPLATE ? XG_STEP_id_no_way : XG_STEP_id_other;

	if (id_host < 0)
		code = XG_STEP_id_nobody;
	else if (id_host == forwarder->host)
		code = XG_STEP_id_here;
	xg_trace(forwarder, code, (uint32_t)id_host, 0);
}

/* Records the template that was chosen for the owner or for a flood. */
static inline void xg_trace_headers(const struct xg_forwarder *forwarder, uint16_t index,
				    int is_flood)
{
	int is_set = xg_forward_template(forwarder, index) != NULL;

	if (is_flood)
		xg_trace(forwarder, is_set ? XG_STEP_flood_headers : XG_STEP_flood_no_headers,
			 index, 0);
	else
		xg_trace(forwarder, is_set ? XG_STEP_owner_headers : XG_STEP_owner_empty_headers,
			 index, 0);
}

static inline void xg_trace_size(const struct xg_forwarder *forwarder,
				 const struct xg_template *tmpl, const struct xg_packet *packet,
				 enum xg_verdict verdict)
{
	enum xg_step_code code = XG_STEP_fits;

	if (verdict == XG_COUNT_fragmented)
		code = XG_STEP_fragmented;
	else if (verdict == XG_COUNT_too_big)
		code = XG_STEP_too_big;
	else if (verdict == XG_COUNT_no_headroom)
		code = XG_STEP_no_headroom;
	xg_trace(forwarder, code, xg_outer_ip_len(tmpl, packet), tmpl->mtu);
}

/* ---- Tunnel packets ---- */

static inline void xg_trace_tunnel(const struct xg_forwarder *forwarder,
				   const struct xg_packet *outer)
{
	struct xg_explanation *out = forwarder->explanation;

	if (!XG_TRACING)
		return;
	out->is_tunnel = 1;
	memcpy(out->sender_be, outer->source_be, sizeof(out->sender_be));
	xg_trace(forwarder, XG_STEP_tunnel, forwarder->encapsulation, 0);
}

/* Records the checks of sender, cookie and format. `verdict` is the result of xg_check_tunnel(). */
static inline void xg_trace_check(const struct xg_forwarder *forwarder,
				  const struct xg_peer *sender, const struct xg_shim *shim,
				  enum xg_verdict verdict)
{
	xg_trace(forwarder, XG_STEP_sender, sender->host, 0);
	if (verdict == XG_COUNT_tunnel_bad_cookie) {
		xg_trace(forwarder, XG_STEP_wrong_cookie, 0, 0);
		return;
	}
	xg_trace(forwarder, shim->has_cookie ? XG_STEP_cookie : XG_STEP_cookie_no_room, 0, 0);
	if (verdict == XG_NO_VERDICT)
		xg_trace(forwarder, XG_STEP_sound, 0, 0);
	else
		xg_trace(forwarder, shim->is_well_formed ? XG_STEP_probe_to_group : XG_STEP_unsound,
			 0, 0);
}

static inline void xg_trace_control(const struct xg_forwarder *forwarder,
				    const struct xg_tunnel *tunnel, enum xg_verdict verdict)
{
	int is_answered = verdict == XG_COUNT_probe_answered;
	enum xg_step_code code = is_answered ? XG_STEP_probe : XG_STEP_probe_malformed;

	if (verdict == XG_COUNT_path_probed)
		code = XG_STEP_path_probe;
	else if (xg_is_query(tunnel))
		code = is_answered ? XG_STEP_question : XG_STEP_question_refused;
	xg_trace(forwarder, code, 0, 0);
}

static inline void xg_trace_purpose(const struct xg_forwarder *forwarder,
				    const struct xg_tunnel *tunnel)
{
	enum xg_step_code code = tunnel->is_flood ? XG_STEP_flooded : XG_STEP_relayed;

	if (!tunnel->is_search)
		code = tunnel->shim.mark & XG_MARK_HOP ? XG_STEP_returned_here :
		       tunnel->shim.mark & XG_MARK_HANDED_OFF ? XG_STEP_handed_here :
								XG_STEP_sent_here;
	xg_trace(forwarder, code, tunnel->host, 0);
}

/* Records the inner packet's new ECN field. A negative `ecn` means that the packet is dropped. */
static inline void xg_trace_ecn(const struct xg_forwarder *forwarder, const struct xg_packet *inner,
				int ecn)
{
	uint32_t was = inner->tos & 3;

	if (ecn < 0)
		xg_trace(forwarder, XG_STEP_ecn_lost, 0, 0);
	else
		xg_trace(forwarder, (uint32_t)ecn == was ? XG_STEP_ecn_kept : XG_STEP_ecn_changed,
			 (uint32_t)ecn, was);
}

#endif
