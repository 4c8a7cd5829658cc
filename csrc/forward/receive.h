/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Validates, classifies and decapsulates a tunnel packet from another host, in user space.
 *
 * This file serves only to explain and replay frames. On the data path, only the XDP program
 * decapsulates. Both use the functions of packet/decap.h, but this file has no cache of first
 * fragments and no access to the kernel's sockets.
 */
#ifndef XG_RECEIVE_H
#define XG_RECEIVE_H

#include <string.h>

#include "forward/forwarder.h"
#include "forward/trace.h"
#include "packet/portless.h"
#include "packet/decap.h"

/* An active host, from which this host accepts tunnel packets. */
struct xg_sender {
	struct xg_peer_key key;
	struct xg_peer peer;
};

/* The configuration that a forwarder needs to decapsulate tunnel packets. */
struct xg_receiver {
	const struct xg_sender *senders;
	uint32_t sender_count;
	uint8_t mac[6];		/* This host's MAC, the destination of decapsulated frames. */
};

static inline const struct xg_peer *xg_receive_sender(const struct xg_forwarder *forwarder,
						      const struct xg_packet *outer)
{
	const struct xg_receiver *receiver = forwarder->receiver;

	for (uint32_t i = 0; i < receiver->sender_count; i++) {
		const struct xg_sender *one = &receiver->senders[i];

		if (xg_same_address(one->key.address_be, outer->source_be))
			return &one->peer;
	}
	return NULL;
}

/* Checks the sender, its cookie and the format. Returns XG_NO_VERDICT for a valid packet. */
static inline enum xg_verdict
xg_receive_validate(const struct xg_forwarder *forwarder, const struct xg_frame *frame,
		    const struct xg_packet *outer, struct xg_tunnel *tunnel)
{
	int is_to_group = xg_same_address(outer->destination_be, forwarder->flood_group_be);
	const struct xg_peer *sender;
	enum xg_verdict verdict;

	xg_trace_tunnel(forwarder, outer);
	if (xg_read_shim(frame->data, frame->data + frame->len, outer, forwarder->encapsulation,
			 &tunnel->shim))
		return xg_traced(forwarder, XG_STEP_tunnel_cut, XG_COUNT_tunnel_malformed);
	sender = xg_receive_sender(forwarder, outer);
	if (!sender)
		return xg_traced(forwarder, XG_STEP_no_sender, XG_COUNT_tunnel_bad_source);
	verdict = xg_check_tunnel(sender, is_to_group, tunnel);
	xg_trace_check(forwarder, sender, &tunnel->shim, verdict);
	return verdict;
}

static inline __u64 xg_receive_meta(const struct xg_forwarder *forwarder,
				    const struct xg_packet *packet, uint16_t slot)
{
	const struct xg_session_table *table =
		packet->family == 4 ? forwarder->table4 : forwarder->table6;
	__u64 key[XG_KEY_WORDS_MAX];
	__u64 meta = 0;

	if (!table)
		return 0;
	xg_forward_key(packet, slot, key);
	xg_session_table_find_burst(table, key, 1, &meta);
	return meta;
}

/* Returns whether the local kernel is assumed to have the inner packet's session. */
static inline int xg_receive_is_local(const struct xg_forwarder *forwarder,
				      const struct xg_packet *inner, uint16_t slot)
{
	__u64 meta = 0;

	if (forwarder->kernel == XG_KERNEL_AS_TABLE) {
		meta = xg_receive_meta(forwarder, inner, slot);
		xg_trace_entry(forwarder, inner, meta);
	}
	return xg_traced_socket_lookup(forwarder, meta);
}

/* Returns whether a packet is a SYN or may open a QUIC connection. */
static inline int xg_frame_opens(const struct xg_frame *frame, const struct xg_packet *packet)
{
	return packet->protocol == XG_PROTO_TCP ?
		       xg_is_syn(packet) :
		       xg_quic_opens((const void *)(frame->data + packet->l4_offset),
				     frame->data + frame->len, xg_transport_len(packet));
}

/* Classifies a handed-off packet, whose `verdict` is a delivery if it is a SYN or UDP. */
static inline enum xg_verdict
xg_receive_handed_off(const struct xg_forwarder *forwarder, const struct xg_frame *frame,
		      const struct xg_packet *inner, uint16_t slot, enum xg_verdict verdict)
{
	if (!xg_frame_opens(frame, inner))
		return XG_NO_VERDICT;
	if (!forwarder->hand_off || !forwarder->hand_off->is_on)
		return xg_traced(forwarder, XG_STEP_refused_off, XG_MUST_RETURN);
	return xg_traced_refusal(forwarder, slot) ? XG_MUST_RETURN : verdict;
}

/* Classifies an inner packet that has ports. The result may be XG_MUST_RETURN or XG_MUST_FLOOD. */
static inline enum xg_verdict
xg_receive_classify(const struct xg_forwarder *forwarder, const struct xg_frame *frame,
		    const struct xg_tunnel *tunnel, const struct xg_packet *inner)
{
	const struct xg_service *service = xg_forward_service_of(forwarder, inner);
	enum xg_verdict verdict;

	xg_trace_packet(forwarder, XG_STEP_inner_parsed, inner);
	xg_trace_service(forwarder, service);
	if (!service)
		return XG_COUNT_tunnel_no_service;
	verdict = xg_classify_inner(inner, tunnel->is_search);
	if (verdict == XG_COUNT_flood_syn)
		return xg_traced(forwarder, XG_STEP_flooded_syn, verdict);
	xg_trace_kind(forwarder, inner);
	if (!tunnel->is_search &&
	    (tunnel->shim.mark & (XG_MARK_HANDED_OFF | XG_MARK_HOP)) == XG_MARK_HANDED_OFF)
		verdict = xg_receive_handed_off(forwarder, frame, inner, service->slot, verdict);
	if (verdict != XG_NO_VERDICT)
		return verdict;
	if (xg_receive_is_local(forwarder, inner, service->slot))
		return tunnel->is_search ? XG_COUNT_delivered_flood : XG_COUNT_delivered_stray;
	return tunnel->is_flood ? XG_COUNT_flood_unknown : XG_MUST_FLOOD;
}

/* Tries to parse an inner packet that has no ports as an ICMP error. On success, sets `inner` to
 * the session of the quoted packet and returns 1. Returns 0 for any other or a malformed packet. */
static inline int xg_receive_icmp_error(const struct xg_frame *frame, struct xg_packet *inner)
{
	const uint8_t *l4 = frame->data + inner->l4_offset;

	return xg_portless_of(XG_PARSE_NOT_TRANSPORT, inner) == XG_PORTLESS_ICMP &&
	       l4 <= frame->data + frame->len &&
	       xg_read_icmp(l4, frame->data + frame->len, inner) == XG_PORTLESS_ERROR;
}

static inline enum xg_verdict xg_receive_portless(const struct xg_forwarder *forwarder,
						  const struct xg_frame *frame, int is_search,
						  struct xg_packet *inner)
{
	const struct xg_service *service;

	if (inner->fragment == XG_FRAGMENT_LATER)
		return xg_forward_vip_of(forwarder, inner) ?
			       xg_traced(forwarder, XG_STEP_inner_fragment,
					 XG_COUNT_fragment_refused) :
			       xg_traced(forwarder, XG_STEP_inner_no_service,
					 XG_COUNT_tunnel_no_service);
	if (!xg_receive_icmp_error(frame, inner))
		return xg_traced(forwarder, XG_STEP_inner_unread, XG_COUNT_tunnel_malformed);
	service = xg_forward_service_of(forwarder, inner);
	xg_trace_packet(forwarder, XG_STEP_inner_error, inner);
	xg_trace_service(forwarder, service);
	if (!service)
		return XG_COUNT_tunnel_no_service;
	if (!is_search && inner->protocol == XG_PROTO_UDP)
		return XG_COUNT_delivered_icmp;
	return xg_receive_is_local(forwarder, inner, service->slot) ? XG_COUNT_delivered_icmp :
								   XG_COUNT_icmp_unknown;
}

static inline enum xg_verdict
xg_receive_decapsulate(const struct xg_forwarder *forwarder, struct xg_frame *frame,
		       const struct xg_packet *outer, const struct xg_packet *inner,
		       enum xg_verdict verdict)
{
	int ecn = xg_combine_ecn(inner->tos, outer->tos);
	uint32_t outer_len = (uint32_t)inner->l3_offset - outer->l3_offset;
	struct xg_l2 l2;

	xg_trace_ecn(forwarder, inner, ecn);
	if (ecn < 0)
		return XG_COUNT_tunnel_ecn_dropped;
	if (frame->len < XG_L2_MAX || frame->len < outer_len)
		return XG_COUNT_tunnel_malformed;
	memcpy(&l2, frame->data, sizeof(l2));
	frame->data += outer_len;
	frame->len -= outer_len;
	frame->headroom += outer_len;
	return xg_finish_decap(frame->data, frame->data + frame->len, &l2, outer->l3_offset,
			       forwarder->receiver->mac, inner, ecn, verdict);
}

static inline enum xg_verdict
xg_receive_socket_query(const struct xg_forwarder *forwarder, struct xg_frame *frame,
			const struct xg_packet *outer, const struct xg_tunnel *tunnel)
{
	const uint8_t *end = frame->data + frame->len;
	const struct xg_service *service;
	struct xg_packet segment = { 0 };
	enum xg_verdict verdict = xg_parse_query(frame->data, end, tunnel, &segment);
	int has_session;

	if (verdict != XG_NO_VERDICT)
		return verdict;
	service = xg_forward_service_of(forwarder, &segment);
	if (!service)
		return XG_COUNT_tunnel_no_service;
	has_session = xg_forward_kernel_has_session(
		forwarder, xg_receive_meta(forwarder, &segment, service->slot));
	return xg_reply_to_query(frame->data, end, outer, tunnel,
				 has_session ? XG_SOCK_ESTABLISHED : XG_SOCK_NONE);
}

/* Handles a control message: a liveness probe, a path probe or a socket query. */
static inline enum xg_verdict
xg_receive_control(const struct xg_forwarder *forwarder, struct xg_frame *frame,
		   const struct xg_packet *outer, const struct xg_tunnel *tunnel)
{
	const uint8_t *end = frame->data + frame->len;

	if (xg_is_path_probe(tunnel))
		return xg_path_probe_len_max(frame->data, end, tunnel) ? XG_COUNT_path_probed :
								     XG_COUNT_tunnel_malformed;
	if (xg_is_query(tunnel))
		return xg_receive_socket_query(forwarder, frame, outer, tunnel);
	return xg_reply_to_probe(frame->data, end, outer, tunnel);
}

/* Handles a tunnel packet for this host. The result may be XG_MUST_RETURN or XG_MUST_FLOOD. */
static inline enum xg_verdict xg_receive(const struct xg_forwarder *forwarder,
					 struct xg_frame *frame, const struct xg_packet *outer)
{
	const uint8_t *end = frame->data + frame->len;
	struct xg_packet inner = { 0 };
	struct xg_tunnel tunnel = { 0 };
	enum xg_verdict verdict = xg_receive_validate(forwarder, frame, outer, &tunnel);
	enum xg_payload payload;

	if (verdict != XG_NO_VERDICT)
		return verdict;
	if (tunnel.shim.is_probe) {
		verdict = xg_receive_control(forwarder, frame, outer, &tunnel);
		xg_trace_control(forwarder, &tunnel, verdict);
		return verdict;
	}
	xg_trace_purpose(forwarder, &tunnel);
	payload = xg_parse_tunnel_payload(frame->data, end, &tunnel, &inner);
	if (payload == XG_PAYLOAD_MALFORMED)
		return xg_traced(forwarder, XG_STEP_inner_unread, XG_COUNT_tunnel_malformed);
	if (payload == XG_PAYLOAD_PORTLESS)
		verdict = xg_receive_portless(forwarder, frame, tunnel.is_search, &inner);
	else
		verdict = xg_receive_classify(forwarder, frame, &tunnel, &inner);
	if (!xg_is_delivery(verdict) && verdict != XG_COUNT_delivered_icmp)
		return verdict;
	return xg_receive_decapsulate(forwarder, frame, outer, &inner, verdict);
}

#endif
