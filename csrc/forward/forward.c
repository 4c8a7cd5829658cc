// SPDX-License-Identifier: BSD-2-Clause
/*
 * Runs a burst of frames through the three stages of the forwarder's pipeline.
 *
 *   parse     parse_stage.h    extracts session keys from frames, and prefetches the next frames
 *   look up   lookup_stage.h   finds the owner of each key, and prefetches session table buckets
 *   send      send_stage.h     writes the outer headers; most strays use fast_path.h
 *
 * The burst is split into two halves. While the buckets of one half are being prefetched, the other
 * half is parsed or sent, so the CPU does not stall on cache misses. pipeline.h defines the terms
 * and the structs.
 */
#include "forward/forward.h"

#include <errno.h>
#include <string.h>

#include "forward/fast_path.h"
#include "forward/lookup_stage.h"
#include "forward/parse_stage.h"
#include "forward/send_stage.h"

static void send_half(struct xg_forwarder *forwarder, struct xg_frame *frames, uint32_t from,
		      uint32_t to, struct pipeline *pipeline, struct half *half)
{
	finish_half(forwarder, half);
	if (send_runs(forwarder, frames, pipeline, half) == to - from)
		return;
	for (uint32_t i = from; i < to; i++)
		send_frame(forwarder, &frames[i], i, pipeline, half);
}

int xg_forward_burst(struct xg_forwarder *forwarder, struct xg_frame *frames, uint32_t count)
{
	const uint32_t middle = count < XG_HALF_BURST ? count : XG_HALF_BURST;
	struct pipeline pipeline;
	struct half *first = &pipeline.halves[0], *second = &pipeline.halves[1];

	if (count > XG_BURST)
		return -E2BIG;
	follow_tables(forwarder);
	pipeline.count = count;
	pipeline.pattern = (struct pattern){ .len = NO_PATTERN };
	for (uint32_t i = 0; i < count && i < PARSE_DISTANCE; i++)
		prefetch_for_writing(frames[i].data);
	/* The halves are interleaved, so that work on one hides the cache misses of the other. */
	parse_half(forwarder, frames, 0, middle, &pipeline, first);
	plan_half(forwarder, first);
	parse_half(forwarder, frames, middle, count, &pipeline, second);
	probe_half(forwarder, first);
	plan_half(forwarder, second);
	send_half(forwarder, frames, 0, middle, &pipeline, first);
	probe_half(forwarder, second);
	send_half(forwarder, frames, middle, count, &pipeline, second);
	return 0;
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
	if (encapsulate(forwarder, to, &packet, index, frame->state.mark, XG_COUNT_flood_copies) !=
	    XG_COUNT_flood_copies)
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
