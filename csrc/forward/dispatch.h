/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Parses a frame, looks up its session, and passes it to its handler.
 *
 * Only forward.c and explain.c include this file.
 */
#ifndef XG_DISPATCH_H
#define XG_DISPATCH_H

#include "forward/handlers.h"
#include "packet/portless.h"
#include "table/session_growth.h"

/* Returns the meta word of a packet's session, or 0. A table may have been replaced by growing. */
static __u64 find_session(struct xg_forwarder *forwarder, const struct xg_packet *packet,
			  const struct xg_service *service)
{
	const struct xg_session_table **table =
		packet->family == 4 ? &forwarder->table4 : &forwarder->table6;
	__u64 key[XG_KEY_WORDS_MAX], meta = 0;

	xg_forward_key(packet, service->slot, key);
	if ((*table = xg_session_table_latest(*table)))
		xg_session_table_find_burst(*table, key, 1, &meta);
	return meta;
}

static uint32_t dispatch_icmp(struct xg_forwarder *forwarder, struct xg_frame *frame,
			      struct xg_packet *packet)
{
	const struct xg_service *service;

	switch (xg_read_icmp(frame->data + packet->l4_offset, frame->data + frame->len, packet)) {
	case XG_PORTLESS_ECHO:
		return (uint32_t)xg_traced(forwarder, XG_STEP_echo, XG_COUNT_passed_echo);
	case XG_PORTLESS_ERROR:
		break;
	default:
		return (uint32_t)xg_traced(forwarder, XG_STEP_icmp, XG_COUNT_passed_icmp);
	}
	xg_trace_packet(forwarder, XG_STEP_icmp_error, packet);
	service = xg_forward_service_of(forwarder, packet);
	xg_trace_service(forwarder, service);
	if (!service)
		return XG_COUNT_passed_icmp;
	return handle_icmp_error(forwarder, frame, packet, service,
				 find_session(forwarder, packet, service));
}

/* Handles a frame in which the parser found no ports, such as ICMP or a non-first fragment. No
 * fragment state is kept here, because the XDP program forwards fragments. */
static uint32_t dispatch_portless(struct xg_forwarder *forwarder, struct xg_frame *frame,
				  struct xg_packet *packet, int reason)
{
	const enum xg_portless found = xg_portless_of(reason, packet);
	const struct xg_service *service = NULL;

	if (found != XG_PORTLESS_NONE || reason == XG_PARSE_FRAGMENT)
		service = xg_forward_vip_of(forwarder, packet);
	if (!service || reason == XG_PARSE_FRAGMENT)
		xg_trace_parse_error(forwarder, reason);
	if (reason == XG_PARSE_FRAGMENT)
		return service ? XG_COUNT_fragment_unknown : XG_COUNT_passed_fragment;
	if (reason == XG_PARSE_NOT_IP)
		return XG_COUNT_passed_not_ip;
	if (!service)
		return XG_COUNT_passed_unparsed;
	if (found != XG_PORTLESS_TINY)
		return dispatch_icmp(forwarder, frame, packet);
	xg_trace(forwarder, XG_STEP_tiny_fragment, 0, 0);
	return xg_forward_observes(forwarder, service) ? XG_COUNT_observed_drop :
							 XG_COUNT_dropped_tiny_fragment;
}

static uint32_t dispatch(struct xg_forwarder *forwarder, struct xg_frame *frame)
{
	const struct xg_note *note = (const void *)frame->data;
	struct xg_packet packet = { .beyond = frame->beyond };
	const struct xg_service *service;
	uint32_t verdict;
	int reason;

	if (forwarder->reads_notes && frame->len >= sizeof(*note) &&
	    note->ethertype_be == XG_BE16(XG_NOTE_ETHERTYPE))
		return handle_noted(forwarder, frame, &packet);
	reason = xg_parse_first_buffer(frame->data, frame->data + frame->len, &packet);
	if (xg_forward_is_tunnel(forwarder, reason, &packet))
		return handle_tunnel(forwarder, frame, &packet);
	if (reason != XG_PARSE_OK)
		return dispatch_portless(forwarder, frame, &packet, reason);
	service = xg_forward_service_of(forwarder, &packet);
	xg_trace_packet(forwarder, XG_STEP_parsed, &packet);
	xg_trace_service(forwarder, service);
	if (!service)
		return XG_COUNT_passed_no_service;
	verdict = handle_service_packet(forwarder, frame, &packet, service,
					find_session(forwarder, &packet, service));
	return verdict == XG_COUNT_too_big ? reply_too_big(forwarder, frame, &packet) : verdict;
}

#define PASSES(name, action, sentence) PASSES_##action(name)
#define PASSES_PASS(name) case XG_COUNT_##name:
#define PASSES_DROP(name)
#define PASSES_TX(name)

/* Maps every PASS verdict to `overtaken`, for callers that cannot pass frames to the stack. */
static uint32_t verdict_without_stack(uint32_t verdict)
{
	switch (verdict) {
		XG_VERDICTS(PASSES)
		return XG_COUNT_overtaken;
	default:
		return verdict;
	}
}

static void forward_frame(struct xg_forwarder *forwarder, struct xg_frame *frame)
{
	uint32_t verdict;

	frame->result.fragments = frame->result.copies = 0;
	frame->state.outer_len = frame->state.inner_mtu = 0;
	verdict = dispatch(forwarder, frame);
	forwarder->spare_frames -= frame->result.fragments;
	frame->result.verdict = forwarder->cannot_pass ? verdict_without_stack(verdict) : verdict;
	forwarder->counters[frame->result.verdict]++;
}

#endif
