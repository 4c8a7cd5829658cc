// SPDX-License-Identifier: BSD-2-Clause
/*
 * Runs one iteration of an RX queue's AF_XDP loop: RX burst, forward, TX, completion and fill.
 */
#include <errno.h>
#include <stdlib.h>
#include <sys/eventfd.h>
#include <sys/socket.h>
#include <unistd.h>

#include <xdp/xsk.h>

#include "loop/flood_backlog.h"
#include "loop/noted_strays.h"
#include "loop/xsk_chain.h"

/* This socket option, added in Linux 6.17, sets how many frames one send call transmits in copy
 * mode. Earlier kernels transmit 32. */
#ifndef XDP_MAX_TX_SKB_BUDGET
#define XDP_MAX_TX_SKB_BUDGET 9
#endif

/* The headroom that the kernel leaves in front of a received frame (XDP_PACKET_HEADROOM). */
#define RX_HEADROOM 256u
/* The maximum number of sendto() calls per iteration. One call may not be enough, because in copy
 * mode, kernels before 6.17 send only 32 frames per call. */
#define KICKS_PER_ITERATION 8
/* The maximum number of flood copies per iteration, which bounds their delay of the next strays. */
#define COPIES_PER_ITERATION 256

/* ---- Lifecycle ---- */

/* Lets one system call send the whole TX ring in copy mode. Older kernels reject the option, and
 * keep sending 32 frames per call. */
static void raise_tx_budget(const struct xg_loop_rings *rings)
{
	uint32_t frames = rings->tx->size;

	if (rings->fd >= 0)
		setsockopt(rings->fd, SOL_XDP, XDP_MAX_TX_SKB_BUDGET, &frames, sizeof(frames));
}

static uint32_t min_u32(uint32_t a, uint32_t b)
{
	return a < b ? a : b;
}

/* Returns how many frames the kernel may hold for RX. The driver's reserve is never redirected, so
 * it needs no room on the RX ring. */
static uint32_t receive_max_of(const struct xg_loop_rings *rings)
{
	return min_u32(rings->fill->size, rings->rx->size + rings->driver_frames);
}

static bool rings_are_valid(const struct xg_loop_rings *rings)
{
	uint32_t receive_max = receive_max_of(rings);

	/* A waiting chain and one copy of it must fit beside the frames for RX. */
	if (rings->buffers > 1 &&
	    (rings->buffers > XG_BUFFERS_MAX || rings->buffers >= rings->tx->size ||
	     rings->frames < receive_max + 2 * rings->buffers))
		return false;
	return rings->frame_size && !(rings->frame_size & (rings->frame_size - 1)) &&
	       rings->frames > receive_max && rings->driver_frames < receive_max &&
	       *rings->fill->producer <= rings->driver_frames && rings->burst <= XG_BURST;
}

int xg_xsk_loop_create(struct xg_xsk_loop **out, const struct xg_loop_rings *rings,
		       const struct xg_forwarder *forwarder, struct xg_queue *queue)
{
	struct xg_xsk_loop *loop;
	int rc = -ENOMEM;

	if (!rings_are_valid(rings))
		return -EINVAL;
	loop = calloc(1, sizeof(*loop));
	if (!loop)
		return -ENOMEM;
	loop->free = calloc(rings->frames, sizeof(*loop->free));
	if (!loop->free)
		goto free_loop;
	loop->backlog.floods = malloc(rings->frames * sizeof(*loop->backlog.floods));
	if (!loop->backlog.floods)
		goto free_stack;
	loop->stop_fd = eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC);
	if (loop->stop_fd < 0) {
		rc = -errno;
		goto free_backlog;
	}
	loop->rings = *rings;
	if (!loop->rings.burst)
		loop->rings.burst = XG_BURST;
	loop->forwarder = *forwarder;
	loop->forwarder.cannot_pass = 1;
	loop->forwarder.reads_notes = 1;
	loop->forwarder.can_fragment = 1;
	loop->forwarder.counters = queue->counters;
	loop->queue = queue;
	loop->receive_max = receive_max_of(rings);
	loop->filled = *rings->fill->producer;
	for (uint32_t i = rings->frames; i > loop->filled; i--)	/* The lowest is used first. */
		put_free(loop, (rings->first_frame + i - 1) * rings->frame_size);
	xg_queue_abandon(queue);
	loop->base = queue->consumed;
	loop->base_credit = loop->base + __atomic_load_n(&queue->extra, __ATOMIC_ACQUIRE);
	loop->capacity = rings->frame_size - RX_HEADROOM;
	queue->frame_max = loop->capacity;
	queue->chain_max = rings->buffers > 1 ? (uint64_t)rings->buffers * loop->capacity : 0;
	loop->polled_at_ns = now_ns();
	raise_tx_budget(rings);
	*out = loop;
	return 0;
free_backlog:
	free(loop->backlog.floods);
free_stack:
	free(loop->free);
free_loop:
	free(loop);
	return rc;
}

void xg_xsk_loop_destroy(struct xg_xsk_loop *loop)
{
	if (!loop)
		return;
	close(loop->stop_fd);
	free(loop->backlog.floods);
	free(loop->free);
	free(loop);
}

void xg_xsk_loop_revoke_credit(struct xg_xsk_loop *loop)
{
	__atomic_store_n(&loop->is_revoked, true, __ATOMIC_SEQ_CST);
	publish((uint64_t *)&loop->queue->credit, 0);
	publish((uint64_t *)&loop->queue->granted, 0);
}

void xg_xsk_loop_stop(struct xg_xsk_loop *loop)
{
	__atomic_store_n(&loop->is_stopping, true, __ATOMIC_SEQ_CST);
	eventfd_write(loop->stop_fd, 1);
}

/* ---- Rings ---- */

/* The per-frame `for` loops below work on local copies of the rings and counts. Otherwise the
 * compiler would have to reload the originals after every store, because of possible aliasing. */

static void reap_completions(struct xg_xsk_loop *loop)
{
	struct xsk_ring_cons *completion = loop->rings.completion;
	uint32_t index = 0;
	uint32_t count = xsk_ring_cons__peek(completion, completion->size, &index);
	/* Limit the count to the space on the free stack. The limit takes effect only if the kernel
	 * completed a frame twice. */
	const uint32_t kept = min_u32(count, loop->rings.frames - loop->free_count);
	const struct xsk_ring_cons ring = *completion;
	const uint64_t mask = chunk_of(loop, UINT64_MAX);
	uint64_t *top = loop->free + loop->free_count;

	for (uint32_t i = 0; i < kept; i++)
		top[i] = *xsk_ring_cons__comp_addr(&ring, index + i) & mask;
	loop->free_count += kept;
	if (count)
		xsk_ring_cons__release(completion, count);
	loop->completed += count;
}

void xg_loop_publish_credit(struct xg_xsk_loop *loop)
{
	uint64_t credit = loop->base_credit + loop->received_credit + loop->lost_credit +
			  loop->filled - loop->received - loop->rings.driver_frames;

	if (__atomic_load_n(&loop->is_revoked, __ATOMIC_SEQ_CST))
		credit = 0;
	publish((uint64_t *)&loop->queue->credit, credit);
}

void xg_xsk_loop_refill(struct xg_xsk_loop *loop)
{
	struct xsk_ring_prod *fill = loop->rings.fill;
	uint32_t room = loop->receive_max - (uint32_t)(loop->filled - loop->received);
	uint32_t count = min_u32(room - min_u32(room, loop->backlog.buffers), loop->free_count);
	uint32_t index = 0;

	count = min_u32(count, xsk_prod_nb_free(fill, count));
	if (count && xsk_ring_prod__reserve(fill, count, &index) == count) {
		const uint64_t *top = loop->free + loop->free_count;
		struct xsk_ring_prod ring = *fill;

		for (uint32_t i = 0; i < count; i++)
			*xsk_ring_prod__fill_addr(&ring, index + i) = *--top;
		loop->free_count -= count;
		xsk_ring_prod__submit(fill, count);
		loop->filled += count;
		xg_loop_publish_credit(loop);
	}
	if (loop->rings.fd >= 0 && (loop->rings.busy_poll || xsk_ring_prod__needs_wakeup(fill)))
		recvfrom(loop->rings.fd, NULL, 0, MSG_DONTWAIT, NULL, NULL);
}

void xg_loop_kick(struct xg_xsk_loop *loop)
{
	struct xsk_ring_prod *tx = loop->rings.tx;
	uint32_t before;

	loop->kick_pending = false;
	if (loop->rings.fd < 0)
		return;
	if (!loop->rings.busy_poll && !loop->rings.always_kick && !xsk_ring_prod__needs_wakeup(tx))
		return;
	for (int i = 0; i < KICKS_PER_ITERATION; i++) {
		before = __atomic_load_n(tx->consumer, __ATOMIC_ACQUIRE);
		if (sendto(loop->rings.fd, NULL, 0, MSG_DONTWAIT, NULL, 0) >= 0) {
			loop->is_down = false;
			return;
		}
		/* The kernel's xsk_check_common() returns these errors if the interface is down or
		 * was deleted. They are checked here because poll() reports neither condition. */
		loop->is_down = errno == ENETDOWN || errno == ENXIO;
		/* If the consumer index advanced, EAGAIN only means that the kernel hit its limit
		 * of frames per call, so the call is repeated. */
		if (errno != EAGAIN ||
		    before == __atomic_load_n(tx->consumer, __ATOMIC_ACQUIRE))
			break;
	}
	loop->kick_pending = true;
}

static void submit(struct xg_xsk_loop *loop, uint32_t count)
{
	if (count)
		xsk_ring_prod__submit(loop->rings.tx, count);
	loop->sent += count;
}

/* ---- One iteration ---- */

#define SENDS(name, action, sentence) SENDS_##action(name)
#define SENDS_PASS(name)
#define SENDS_DROP(name)
#define SENDS_TX(name) case XG_COUNT_##name:

static bool is_sent(uint32_t verdict)
{
	switch (verdict) {
		XG_VERDICTS(SENDS)
		return true;
	default:
		return false;
	}
}

/* Sends a fragment or a flood copy of the frame. The callback `write` builds the packet in a free
 * UMEM frame. `rest` holds the original frame's additional buffers. The caller must ensure that
 * there are enough free frames and TX ring entries. Returns the number of descriptors written. */
static uint32_t send_derived(struct xg_xsk_loop *loop, struct xg_frame *frame,
			     const struct xg_buffer *rest, uint32_t count,
			     int (*write)(struct xg_forwarder *, struct xg_frame *,
					  struct xg_frame *))
{
	uint64_t chunk = loop->free[--loop->free_count];
	struct xg_frame copy = { .headroom = XG_TEMPLATE_BYTES };
	struct xg_buffer copied[XG_BUFFERS_MAX];

	copy.data = loop->rings.umem + chunk + XG_TEMPLATE_BYTES;
	copy.len = loop->rings.frame_size - XG_TEMPLATE_BYTES;
	if (write(&loop->forwarder, frame, &copy)) {
		put_free(loop, chunk);
		return 0;
	}
	if (!copy.beyond)
		count = 0;
	xg_copy_rest(loop, copied, rest, count);
	return xg_send_chain(loop, chunk, &copy, copied, count);
}

static bool can_send_derived(const struct xg_xsk_loop *loop, uint32_t buffers)
{
	return loop->free_count >= buffers &&
	       xsk_prod_nb_free(loop->rings.tx, buffers) >= buffers;
}

/* Sends the fragments that replace a frame. The forwarder has checked in advance that there are
 * enough free frames. Should they run out nevertheless, the unsent fragments count as lost. */
static uint32_t send_fragments(struct xg_xsk_loop *loop, struct xg_frame *frame)
{
	uint32_t sent = 0;

	while (frame->result.fragments && can_send_derived(loop, 1))
		sent += send_derived(loop, frame, NULL, 0, xg_forward_fragment);
	loop->queue->counters[XG_COUNT_fragments_lost] += frame->result.fragments;
	frame->result.fragments = 0;
	return sent;
}

/* Sends a waiting flood as the forwarder has encapsulated it. It leaves in other buffers, because
 * its own are the source of the copies. */
static uint32_t send_duplicate(struct xg_xsk_loop *loop, const struct xg_waiting_flood *flood)
{
	const uint64_t address = (uintptr_t)flood->frame.data - (uintptr_t)loop->rings.umem;
	struct xg_frame duplicate = { .len = flood->frame.len };
	struct xg_buffer copied[XG_BUFFERS_MAX];
	uint64_t chunk;

	if (!xg_is_within_chunk(flood->chunk, loop->rings.frame_size, address, duplicate.len)) {
		loop->queue->counters[XG_COUNT_tx_refused]++;
		return 0;
	}
	chunk = loop->free[--loop->free_count];
	duplicate.data = loop->rings.umem + chunk + (address - flood->chunk);
	memcpy(duplicate.data, flood->frame.data, duplicate.len);
	xg_copy_rest(loop, copied, flood->rest, flood->rest_count);
	return xg_send_chain(loop, chunk, &duplicate, copied, flood->rest_count);
}

/* Sends the next packet of a waiting flood. Returns the number of descriptors written. */
static uint32_t send_next_copy(struct xg_xsk_loop *loop, struct xg_waiting_flood *flood)
{
	if (!flood->is_sent) {
		flood->is_sent = true;
		return send_duplicate(loop, flood);
	}
	if (flood->frame.result.fragments)
		return send_derived(loop, &flood->frame, NULL, 0, xg_forward_fragment);
	loop->backlog.copies--;
	return send_derived(loop, &flood->frame, flood->rest, flood->rest_count, xg_forward_copy);
}

/* Sends copies of the oldest floods. A quarter of the TX ring is left to the strays. */
static void send_backlog(struct xg_xsk_loop *loop)
{
	const uint32_t in_flight_max = loop->rings.tx->size - loop->rings.tx->size / 4;
	struct xg_backlog *backlog = &loop->backlog;
	uint32_t sent = 0;

	for (uint32_t i = 0; i < COPIES_PER_ITERATION && backlog->count; i++) {
		struct xg_waiting_flood *flood = &backlog->floods[backlog->first];

		if (loop->sent + sent >= loop->completed + in_flight_max ||
		    !can_send_derived(loop, 1 + flood->rest_count))
			break;
		sent += send_next_copy(loop, flood);
		if (!flood->frame.result.copies && !flood->frame.result.fragments)
			xg_backlog_pop(loop);
	}
	submit(loop, sent);
	xg_backlog_publish(loop);
}

/* Returns how many free frames are available for fragments, after reserving TX ring entries for the
 * `count` received buffers. */
static uint32_t spare_frames(const struct xg_xsk_loop *loop, uint32_t count)
{
	return min_u32(loop->free_count, xsk_prod_nb_free(loop->rings.tx, loop->rings.tx->size) -
						 count);
}

/* Sends, queues or frees each frame of a burst according to the forwarder's verdict. */
static uint32_t send_burst(struct xg_xsk_loop *loop, struct xg_loop_burst *burst)
{
	const struct xg_buffer *rest = burst->rest;
	uint32_t sent = 0;

	for (uint32_t i = 0; i < burst->count; rest += burst->rest_count[i++]) {
		struct xg_frame *frame = &burst->frames[i];
		const bool is_fragmented = frame->result.fragments > 0;
		/* An ICMP reply uses only the first buffer of the frame that it replaces. */
		uint32_t more = frame->beyond ? burst->rest_count[i] : 0;

		if (is_fragmented)
			sent += send_fragments(loop, frame);
		if (frame->result.copies) {
			xg_backlog_push(loop, burst, i, rest, is_fragmented);
		} else if (!is_fragmented && is_sent(frame->result.verdict)) {
			xg_free_buffers(loop, rest + more, burst->rest_count[i] - more);
			sent += xg_send_chain(loop, burst->chunks[i], frame, rest, more);
		} else {
			xg_free_buffers(loop, rest, burst->rest_count[i]);
			put_free(loop, burst->chunks[i]);
		}
	}
	return sent;
}

static void receive_burst(struct xg_xsk_loop *loop, struct xg_loop_burst *burst, uint32_t index,
			  uint32_t count)
{
	const struct xsk_ring_cons ring = *loop->rings.rx;
	const uint64_t mask = chunk_of(loop, UINT64_MAX);
	bool is_chain_open = xg_chain_is_open(&loop->chain);
	uint8_t *umem = loop->rings.umem;
	uint32_t frames = 0, whole = 0;

	burst->rest_total = 0;
	for (uint32_t i = 0; i < count; i++) {
		const struct xdp_desc desc = *xsk_ring_cons__rx_desc(&ring, index + i);
		struct xg_frame *frame = &burst->frames[frames];

		if ((desc.options & XDP_PKT_CONTD) || is_chain_open) {
			if (xg_chain_append(loop, &desc, XG_COUNT_chain_refused))
				xg_add_chain(loop, burst, frames++);
			is_chain_open = xg_chain_is_open(&loop->chain);
			continue;
		}
		burst->chunks[frames] = desc.addr & mask;
		frame->data = umem + desc.addr;
		frame->len = desc.len;
		frame->headroom = (uint32_t)(desc.addr & ~mask);
		frame->beyond = 0;
		burst->rest_count[frames++] = 0;
		whole++;
	}
	burst->count = frames;
	loop->frames_received += whole;
	loop->received_credit += whole;
	xsk_ring_cons__release(loop->rings.rx, count);
	loop->received += count;
}

/* Forwards consecutive frames that all have a stray's note, or all have none, which keeps them in
 * order. Returns the number of their descriptors, which is at most `limit`. */
static uint32_t forward_run(struct xg_xsk_loop *loop, uint32_t limit)
{
	struct xg_loop_burst burst;
	uint32_t index = 0, waiting, count, sent;

	/* The loop receives only as many frames as it can send. If the loop falls behind, its
	 * credit runs out, and the XDP program forwards further frames without the loop. */
	limit = min_u32(limit, xg_receivable(loop));
	waiting = limit ? xsk_ring_cons__peek(loop->rings.rx, limit, &index) : 0;
	if (!waiting)
		return 0;
	count = count_unnoted(loop, index, waiting);
	if (count) {
		receive_burst(loop, &burst, index, count);
		loop->forwarder.spare_frames = spare_frames(loop, burst.count + burst.rest_total);
		xg_forward_burst(&loop->forwarder, burst.frames, burst.count);
		sent = send_burst(loop, &burst);
	} else {
		count = send_noted(loop, index, waiting, &sent);
	}
	xsk_ring_cons__cancel(loop->rings.rx, waiting - count);
	submit(loop, sent);
	return count;
}

uint32_t xg_xsk_loop_iterate(struct xg_xsk_loop *loop)
{
	const uint64_t sent_before = loop->sent;
	uint32_t count = 0, more;

	reap_completions(loop);
	xg_xsk_loop_refill(loop);
	while ((more = forward_run(loop, loop->rings.burst - count)))
		count += more;
	if (loop->backlog.count)
		send_backlog(loop);
	/* A backlog may be waiting for completions, which some drivers report only when woken. */
	if (loop->sent != sent_before || loop->kick_pending || loop->backlog.count)
		xg_loop_kick(loop);
	/* Only now may the XDP program send later strays itself (prefers_loop()). */
	if (count)
		publish((uint64_t *)&loop->queue->consumed, consumed(loop));
	return count;
}

int xg_xsk_loop_frames(const struct xg_xsk_loop *loop, struct xg_loop_frames *frames)
{
	const struct xg_loop_rings *rings = &loop->rings;

	frames->free = loop->free_count;
	frames->receiving = (uint32_t)(loop->filled - loop->received) + loop->chain.count +
			    loop->backlog.buffers;
	frames->sending = (uint32_t)(loop->sent - loop->completed);
	if (frames->free + frames->receiving + frames->sending != rings->frames ||
	    *rings->fill->producer != (uint32_t)loop->filled ||
	    *rings->rx->consumer != (uint32_t)loop->received ||
	    *rings->tx->producer != (uint32_t)loop->sent ||
	    *rings->completion->consumer != (uint32_t)loop->completed)
		return -EUCLEAN;
	return 0;
}
