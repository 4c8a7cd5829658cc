/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Queues the floods whose unicast copies have yet to be sent.
 *
 * The XDP program regards a redirected flood as sent, and may reset its client if no host claims
 * the session. So every copy must leave, although one flood may have more copies than the loop has
 * frames. A flood waits here, and not in the RX ring, where it would delay the strays behind it.
 *
 * A waiting flood keeps its RX buffers, and the fill ring gets no others in their place. The frames
 * for sending therefore remain available, however long the backlog is.
 */
#ifndef XG_FLOOD_BACKLOG_H
#define XG_FLOOD_BACKLOG_H

#include "loop/xsk_chain.h"

/* With this many copies waiting, the backlog is full. Even copy mode sends them in under 0.1 s, so
 * the owner has the packet before its client retransmits. */
#define XG_BACKLOG_COPIES_MAX 16384u

/* Adds frame `at` of a burst, whose additional buffers are `rest`. */
static inline void xg_backlog_push(struct xg_xsk_loop *loop, const struct xg_loop_burst *burst,
				   uint32_t at, const struct xg_buffer *rest, bool is_sent)
{
	struct xg_backlog *backlog = &loop->backlog;
	struct xg_waiting_flood *flood =
		&backlog->floods[(backlog->first + backlog->count++) % loop->rings.frames];

	flood->frame = burst->frames[at];
	flood->chunk = burst->chunks[at];
	flood->is_sent = is_sent;
	flood->rest_count = burst->rest_count[at];
	memcpy(flood->rest, rest, flood->rest_count * sizeof(*rest));
	backlog->buffers += 1 + flood->rest_count;
	backlog->copies += flood->frame.result.copies;
}

/* Frees the oldest flood, and counts its unsent packets as lost. */
static inline void xg_backlog_pop(struct xg_xsk_loop *loop)
{
	struct xg_backlog *backlog = &loop->backlog;
	const struct xg_waiting_flood *flood = &backlog->floods[backlog->first];
	const struct xg_result unsent = flood->frame.result;

	loop->queue->counters[XG_COUNT_flood_copies_lost] += unsent.copies + !flood->is_sent;
	loop->queue->counters[XG_COUNT_fragments_lost] += unsent.fragments;
	put_free(loop, flood->chunk);
	xg_free_buffers(loop, flood->rest, flood->rest_count);
	backlog->buffers -= 1 + flood->rest_count;
	backlog->copies -= unsent.copies;
	/* An empty ring starts again at its first entry, so most of its pages are never touched. */
	backlog->first = --backlog->count ? (backlog->first + 1) % loop->rings.frames : 0;
}

/* Publishes how full the backlog is. Half of the credit is left to the strays. */
static inline void xg_backlog_publish(struct xg_xsk_loop *loop)
{
	const uint32_t credit = loop->receive_max - loop->rings.driver_frames;
	const uint32_t by_copies = XG_BACKLOG_FULL * loop->backlog.copies / XG_BACKLOG_COPIES_MAX;
	const uint32_t by_buffers = XG_BACKLOG_FULL * 2 * loop->backlog.buffers / credit;

	publish((uint64_t *)&loop->queue->backlog, by_copies > by_buffers ? by_copies : by_buffers);
}

static inline void xg_backlog_drop(struct xg_xsk_loop *loop)
{
	while (loop->backlog.count)
		xg_backlog_pop(loop);
	xg_backlog_publish(loop);
}

#endif
