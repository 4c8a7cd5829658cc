// SPDX-License-Identifier: BSD-2-Clause
/*
 * Gives frames their verdicts, and writes their fragments and the copies of floods.
 */
#include "forward/forward.h"

#include <errno.h>
#include <string.h>

#include "forward/dispatch.h"

int xg_forward_burst(struct xg_forwarder *forwarder, struct xg_frame *frames, uint32_t count)
{
	if (count > XG_BURST)
		return -E2BIG;
	forward_frames(forwarder, frames, count);
	return 0;
}

uint32_t xg_forward_frame_key(const struct xg_forwarder *forwarder, const uint8_t *data,
			      uint32_t len, __u64 key[XG_KEY_WORDS_MAX])
{
	struct xg_packet packet = { .beyond = 0 };
	const int reason = xg_parse_first_buffer(data, data + len, &packet);
	const struct xg_service *service;

	if (reason != XG_PARSE_OK &&
	    (xg_portless_of(reason, &packet) != XG_PORTLESS_ICMP ||
	     xg_read_icmp(data + packet.l4_offset, data + len, &packet) != XG_PORTLESS_ERROR))
		return 0;
	service = xg_forward_service_of(forwarder, &packet);
	if (!service)
		return 0;
	xg_forward_key(&packet, service->slot, key);
	return packet.family == 4 ? sizeof(struct xg_key4) : sizeof(struct xg_key6);
}

int xg_forward_fragment(struct xg_forwarder *forwarder, struct xg_frame *frame,
			struct xg_frame *to)
{
	return next_fragment(forwarder, frame, to);
}

static int write_copy(struct xg_forwarder *forwarder, struct xg_frame *frame, uint32_t index,
		      struct xg_frame *to)
{
	const struct xg_template *tmpl = xg_forward_template(forwarder, index);
	uint32_t inner_len = frame->len - frame->state.outer_len;
	struct xg_packet packet = { .l3_offset = 0, .beyond = frame->beyond };
	int reason;

	if (!tmpl)
		return -ENOENT;
	if (inner_len > to->len || to->headroom < tmpl->len)
		return -ENOSPC;
	memcpy(to->data, frame->data + frame->state.outer_len, inner_len);
	if (frame->state.family == 4)
		reason = xg_parse_ipv4(to->data, to->data + inner_len, &packet);
	else
		reason = xg_parse_ipv6(to->data, to->data + inner_len, &packet);
	if (reason != XG_PARSE_OK)
		return -EMSGSIZE;
	if (xg_outer_ip_len(tmpl, &packet) > tmpl->mtu)
		return write_first_fragment(forwarder, frame, &packet, index, to);
	to->len = inner_len;
	to->beyond = frame->beyond;
	if (encapsulate(forwarder, to, &packet, index, frame->state.mark, XG_COUNT_miss_flooded) !=
	    XG_COUNT_miss_flooded)
		return -ENOENT;
	return 0;
}

int xg_forward_copy(struct xg_forwarder *forwarder, struct xg_frame *frame, struct xg_frame *to)
{
	uint16_t list_index = frame->state.next_copy++;
	int rc = -ENOENT;

	frame->result.copies--;
	if (list_index < XG_FLOOD_COPIES)
		rc = write_copy(forwarder, frame, xg_flood_load(&forwarder->flood->to[list_index]),
				to);
	forwarder->counters[rc ? XG_COUNT_flood_copies_lost : XG_COUNT_flood_copies]++;
	return rc;
}
