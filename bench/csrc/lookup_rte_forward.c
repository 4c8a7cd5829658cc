// SPDX-License-Identifier: BSD-2-Clause
/*
 * Does the forwarder's job with rte_hash, and with this project's general parser and templates.
 */
#include "lookup_rte_forward.h"

#include <stdlib.h>

#include <rte_hash.h>

#include "lookup_tables.h"

#define AHEAD 4 /* The frames of a burst share few cache sets, so only some are prefetched. */

struct tuple {
	uint32_t words[THEIR_KEY_MAX / 4];
};

XG_INLINE void write_tuple(const struct xg_packet *packet, const bool is_ipv6, uint32_t *words)
{
	const uint32_t ports = packet->source_port_be | (uint32_t)packet->destination_port_be << 16;

	if (is_ipv6) {
		memcpy(words, packet->source_be, 16);
		memcpy(words + 4, packet->destination_be, 16);
		words[8] = ports, words[9] = packet->protocol, words[10] = words[11] = 0;
	} else {
		words[0] = packet->source_be[3], words[1] = packet->destination_be[3];
		words[2] = ports, words[3] = packet->protocol;
	}
}

int rte_put_packet(void *const tables[2], const struct xg_packet *packet, uint16_t owner)
{
	struct tuple key;

	write_tuple(packet, packet->family == 6, key.words);
	return rte_put(tables[packet->family == 6], &key, owner);
}

XG_INLINE void prefetch_ahead(const struct xg_frame *frames, uint32_t at, bool reads_ipv6)
{
	const uint8_t *data = frames[(at + AHEAD) % XG_BURST].data;

	__builtin_prefetch(data, 1);
	__builtin_prefetch(data - 1, 1); /* The outer headers will be written there. */
	if (reads_ipv6)
		__builtin_prefetch(data + 64);
}

static void encapsulate(struct xg_frame *frame, const struct xg_packet *packet,
			const struct xg_template *tmpl, uint8_t mark)
{
	uint8_t *l3 = frame->data + packet->l3_offset, *end = frame->data + frame->len;
	uint32_t sum;

	if (xg_outer_ip_len(tmpl, packet) > tmpl->mtu)
		abort();
	sum = xg_sum_for(tmpl, l3, end, packet);
	frame->data = l3 - tmpl->len;
	frame->len = end - frame->data;
	xg_template_apply(frame->data, l3, tmpl, packet, mark, sum);
}

void rte_forward(void *const tables[2], struct xg_forwarder *forwarder, struct xg_frame *frames)
{
	struct xg_packet packets[XG_BURST];
	struct tuple keys[XG_BURST];
	const void *pointers[2][XG_BURST];
	void *hosts[2][XG_BURST];
	uint32_t counts[2] = { 0, 0 }, at[XG_BURST];
	uint64_t hits[2];

	for (uint32_t i = 0; i < XG_BURST; i++) {
		prefetch_ahead(frames, i, tables[1]);
		if (xg_parse_frame(frames[i].data, frames[i].data + frames[i].len, &packets[i]))
			abort();
		if (packets[i].family == 4) {
			write_tuple(&packets[i], false, keys[i].words);
			pointers[0][at[i] = counts[0]++] = &keys[i];
		} else {
			write_tuple(&packets[i], true, keys[i].words);
			pointers[1][at[i] = counts[1]++] = &keys[i];
		}
	}
	for (int v6 = 0; v6 < 2; v6++)
		if (counts[v6])
			rte_hash_lookup_bulk_data(tables[v6], pointers[v6], counts[v6], &hits[v6],
						  hosts[v6]);
	for (uint32_t i = 0; i < XG_BURST; i++) {
		const bool v6 = packets[i].family == 6, is_hit = hits[v6] >> at[i] & 1;
		uint16_t index = forwarder->flood->group;

		prefetch_ahead(frames, i, false);
		if (is_hit)
			index = forwarder->template_indexes[(uintptr_t)hosts[v6][at[i]]];
		encapsulate(&frames[i], &packets[i], &forwarder->templates[index],
			    is_hit ? 0 : XG_MARK_FLOOD);
	}
}
