// SPDX-License-Identifier: BSD-2-Clause
/*
 * Forwards frames that lie in one buffer, and sorts them into those to send and the remaining ones.
 */
#include "forward/in_place.h"

#include <errno.h>
#include <stdbool.h>

enum action { ACTION_PASS, ACTION_DROP, ACTION_TX };

#define IS_TX(name, action, sentence) [XG_COUNT_##name] = ACTION_##action == ACTION_TX,
static const bool is_tx[XG_COUNTERS] = { XG_VERDICTS(IS_TX) };

/* `sent` and `remaining` are the next free elements. */
struct outputs {
	struct xg_place *sent;
	struct xg_remaining *remaining;
	const struct xg_place *first;	/* The start of the places to send. */
	struct xg_frame *split;
};

static bool is_inside(struct xg_place place, size_t size)
{
	return place.offset <= size && place.len <= size - place.offset && place.len <= INT32_MAX;
}

static void describe(struct xg_frame *frame, uint8_t *memory, struct xg_place place)
{
	frame->data = memory + place.offset;
	frame->len = place.len;
	frame->headroom = place.offset < XG_TEMPLATE_BYTES ? place.offset : XG_TEMPLATE_BYTES;
	frame->beyond = 0;
}

/* Forwards at most XG_BURST frames. out->remaining may point into `given`, but never overtakes the
 * element that is being read. */
static void forward_burst(struct xg_forwarder *forwarder, uint8_t *memory,
			  const struct xg_remaining *given, uint32_t count, struct outputs *out)
{
	struct xg_frame frames[XG_BURST];

	for (uint32_t i = 0; i < count; i++)
		describe(&frames[i], memory, given[i].place);
	/* The caller writes any fragments into its own memory. */
	forwarder->spare_frames = UINT32_MAX;
	forwarder->cannot_cut = !out->split;
	xg_forward_burst(forwarder, frames, count);
	forwarder->cannot_cut = false;
	for (uint32_t i = 0; i < count; i++) {
		const struct xg_result result = frames[i].result;
		struct xg_place place = { frames[i].data - memory, frames[i].len };
		struct xg_remaining *kept;

		if (is_tx[result.verdict] && !result.fragments) {
			*out->sent++ = place;
			continue;
		}
		if (result.fragments && out->split) {
			out->split[out->sent - out->first] = frames[i];
			*out->sent++ = (struct xg_place){ given[i].place.offset, 0 };
			continue;
		}
		if (result.fragments)	/* The forwarder has skipped its Ethernet header. */
			place = given[i].place;
		kept = out->remaining++;
		kept->place = place;
		kept->verdict = result.verdict;
		kept->key_len = xg_forward_frame_key(forwarder, memory + place.offset, place.len,
						     kept->key);
	}
}

int xg_forward_in_place(struct xg_forwarder *forwarder, uint8_t *memory, size_t size,
			struct xg_place *places, size_t count, struct xg_remaining *remaining,
			struct xg_frame *split, size_t *sent)
{
	struct outputs out = { places, remaining, places, split };

	/* Only a copy of each place is checked and used. The original could change afterwards,
	 * through another thread, or because it lies in a frame. */
	for (size_t i = 0; i < count; i++) {
		remaining[i].place = places[i];
		if (!is_inside(remaining[i].place, size)) {
			remaining[0].place = remaining[i].place;
			return -ERANGE;
		}
	}
	for (size_t at = 0; at < count; at += XG_BURST)
		forward_burst(forwarder, memory, &remaining[at],
			      count - at < XG_BURST ? count - at : XG_BURST, &out);
	*sent = out.sent - places;
	for (size_t i = 0; i < count - *sent; i++)
		out.sent[i] = remaining[i].place;
	return 0;
}

void xg_send_fragments(struct xg_forwarder *forwarder, struct xg_frame *frame, xg_frame_sink sink,
		       void *context)
{
	uint8_t buffer[XG_TEMPLATE_BYTES + UINT16_MAX];

	while (frame->result.fragments) {
		struct xg_frame to = { .data = buffer + XG_TEMPLATE_BYTES, .len = UINT16_MAX,
				       .headroom = XG_TEMPLATE_BYTES };

		if (xg_forward_fragment(forwarder, frame, &to) == 0)
			sink(context, to.data, to.len);
	}
}
