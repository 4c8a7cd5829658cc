// SPDX-License-Identifier: BSD-2-Clause
/*
 * Does the forwarder's job for IPv4 strays with rte_hash, and this project's parser and templates.
 */
#include <rte_hash.h>

#include "five_tuple.h"
#include "forward/forwarder.h"
#include "lookup_pipeline.h"

#define AHEAD 4 /* The frames of a burst share few cache sets, so only some are prefetched. */

_Static_assert(sizeof(struct five_tuple) == THEIR_KEY4, "session_keys() writes this key");

static void prefetch_ahead(const struct xg_frame *frames, uint32_t at)
{
	const uint8_t *data = frames[(at + AHEAD) % XG_BURST].data;

	__builtin_prefetch(data, 1);
	__builtin_prefetch(data - 1, 1); /* The outer headers will be written there. */
}

static bool encapsulate(struct xg_frame *frame, const struct xg_packet *packet,
			const struct xg_template *tmpl)
{
	uint8_t *l3 = frame->data + packet->l3_offset, *end = frame->data + frame->len;
	uint32_t sum;

	if (xg_outer_ip_len(tmpl, packet) > tmpl->mtu || xg_sum_for(tmpl, l3, end, packet, &sum))
		return false;
	frame->data = l3 - tmpl->len;
	frame->len = end - frame->data;
	return xg_template_apply(frame->data, l3, tmpl, packet, 0, sum);
}

void rte_forward(const void *table, struct xg_forwarder *forwarder, struct xg_frame *frames)
{
	struct xg_packet packets[XG_BURST];
	struct five_tuple keys[XG_BURST];
	const void *key_pointers[XG_BURST];
	uint64_t hits, forwarded = 0;
	void *hosts[XG_BURST];

	for (uint32_t i = 0; i < XG_BURST; i++) {
		prefetch_ahead(frames, i);
		keys[i] = parse_five_tuple(frames[i].data, frames[i].len, &packets[i]);
		key_pointers[i] = &keys[i];
	}
	rte_hash_lookup_bulk_data(table, key_pointers, XG_BURST, &hits, hosts);
	for (uint32_t i = 0; i < XG_BURST; i++) {
		uint32_t index;

		prefetch_ahead(frames, i);
		if (!(hits >> i & 1))
			continue;
		index = forwarder->owners[(uintptr_t)hosts[i]].template_index;
		forwarded += encapsulate(&frames[i], &packets[i], &forwarder->templates[index]);
	}
	forwarder->counters[XG_COUNT_stray_forwarded] += forwarded;
}
