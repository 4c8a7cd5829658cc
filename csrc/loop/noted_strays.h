/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Moves strays from the RX ring to the TX ring by their notes (packet/loop_note.h).
 *
 * This is the loop's fast path. It neither parses a frame nor looks it up, so its cost is the same
 * for any traffic. A waiting frame keeps its template, which the agent never changes in place.
 */
#ifndef XG_NOTED_STRAYS_H
#define XG_NOTED_STRAYS_H

#include "loop/xsk_chain.h"
#include "packet/loop_note.h"

/* Frames lie 2 KiB apart, so the headers of a whole burst would evict each other from L1. */
#define PREFETCH_FRAMES 4u

/* `desc` must begin a frame, because the later buffers of a chain begin with a client's payload. */
static inline bool has_stray_note(const uint8_t *umem, const struct xdp_desc *desc)
{
	const struct xg_stray_note *note;

	if ((desc->options & XDP_PKT_CONTD) || desc->len < sizeof(*note))
		return false;
	note = (const void *)(umem + desc->addr);
	return note->ethertype_be == XG_BE16(XG_STRAY_ETHERTYPE);
}

/* Sends the noted strays at the start of `count` descriptors, and returns how many it has read.
 * xg_receivable() has ensured that they fit on the TX ring. */
static uint32_t send_noted(struct xg_xsk_loop *loop, uint32_t index, uint32_t count, uint32_t *sent)
{
	const struct xg_template *templates = loop->forwarder.templates;
	const uint32_t template_count = loop->forwarder.template_count;
	const uint32_t frame_size = loop->rings.frame_size;
	const struct xsk_ring_cons rx = *loop->rings.rx;
	struct xsk_ring_prod tx = *loop->rings.tx;
	uint32_t i, to = tx.cached_prod, by_id = 0;
	uint8_t *umem = loop->rings.umem;

	for (i = 0; i < count; i++) {
		const struct xdp_desc desc = *xsk_ring_cons__rx_desc(&rx, index + i);
		const uint8_t *ahead =
			umem + xsk_ring_cons__rx_desc(&rx, index + i + PREFETCH_FRAMES)->addr;
		const uint32_t headroom = desc.addr & (frame_size - 1);
		uint32_t growth = 0;

		__builtin_prefetch(ahead, 1);	/* A stale entry's address does no harm. */
		__builtin_prefetch(ahead - 1, 1);
		if (!has_stray_note(umem, &desc))
			break;

		const struct xg_stray_note note = *(const struct xg_stray_note *)(umem + desc.addr);

		if (xg_noted_template(note) < template_count && headroom >= XG_TEMPLATE_BYTES &&
		    desc.len <= frame_size - headroom)
			growth = xg_encapsulate_noted(umem + desc.addr, note, templates);
		if (__builtin_expect(!growth, 0)) {
			loop->queue->counters[XG_COUNT_no_headroom]++;
			put_free(loop, desc.addr);
			continue;
		}
		by_id += note.family & XG_NOTE_BY_ID;
		xg_put_desc(&tx, to++, desc.addr - growth, desc.len + growth, true);
	}
	*sent = xsk_ring_prod__reserve(loop->rings.tx, to - tx.cached_prod, &to);
	loop->queue->counters[XG_COUNT_stray_forwarded] += *sent - by_id;
	loop->queue->counters[XG_COUNT_quic_forwarded] += by_id;
	loop->frames_received += i;
	loop->received_credit += i;
	loop->received += i;
	xsk_ring_cons__release(loop->rings.rx, i);
	return i;
}

/* Returns how many of `count` descriptors come before the first noted stray. */
static uint32_t count_unnoted(const struct xg_xsk_loop *loop, uint32_t index, uint32_t count)
{
	bool is_continued = xg_chain_is_open(&loop->chain);

	for (uint32_t i = 0; i < count; i++) {
		const struct xdp_desc *desc = xsk_ring_cons__rx_desc(loop->rings.rx, index + i);

		if (!is_continued && has_stray_note(loop->rings.umem, desc))
			return i;
		is_continued = desc->options & XDP_PKT_CONTD;
	}
	return count;
}

#endif
