/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Redirects a frame to the AF_XDP loop of its RX queue, if that loop keeps up.
 *
 * A socket in the map does not prove that its loop is running. A redirect also reports success but
 * loses the frame if the RX ring is full or the fill ring is empty. So the loop publishes how many
 * buffers it has provided (`credit`) and how many frames it has handled (`consumed`). The XDP
 * program redirects only within that credit, and only while the loop keeps consuming frames.
 */
#ifndef XG_BPF_XSK_REDIRECT_H
#define XG_BPF_XSK_REDIRECT_H

#include "bpf/lib/session_maps.h"
#include "packet/loop_note.h"

_Static_assert(XG_TEMPLATES <= 1024, "a stray's note has 10 bits for the index");

/* The time after which a loop that consumes none of its waiting frames counts as stalled: it is
 * frozen, or other threads occupy its CPU. The value is ten scheduler time slices. A false alarm
 * costs nothing, because the XDP program then sends the same packets as the loop would. */
#define LOOP_STALLED_NS 10000000ull

#define ANY_BUFFERS 0xffffffffu

/* The number of frames that are redirected before the loop's state is read again. The state is not
 * read for every frame, because each read after a write by the loop moves a cache line between
 * CPUs. The frames are still within the loop's credit. The cost is that up to this many more frames
 * are lost if the loop is killed or frozen between two reads. */
#define GRANTED_FRAMES 32

static __always_inline int loop_is_consuming(struct xg_queue *queue, __u64 redirected)
{
	__u64 consumed = *(volatile __u64 *)&queue->consumed;
	__u64 now;

	if (consumed == redirected) {
		if (queue->seen_at_ns)
			queue->seen_at_ns = 0;
		return 1;
	}
	now = monotonic_ns();
	if (queue->seen_at_ns == 0 || queue->seen_consumed != consumed) {
		queue->seen_consumed = consumed;
		queue->seen_at_ns = now;
		return 1;
	}
	return now - queue->seen_at_ns < LOOP_STALLED_NS;
}

/* Returns whether the frame is a single buffer of at most `frame_max` bytes. */
static __always_inline int fits_one_buffer(struct xdp_md *ctx, __u64 frame_max)
{
	__u64 len = bpf_xdp_get_buff_len(ctx);

	return len <= frame_max &&
	       len == xg_distance((void *)(long)ctx->data, (void *)(long)ctx->data_end);
}

/* Returns how many of the loop's buffers the frame needs, or 0 if it is too large for the loop. A
 * socket without multi-buffer support (`chain_max` is 0) receives only single-buffer frames. The
 * kernel drops a frame that exceeds its buffer, and before Linux 6.6 it refuses to redirect a
 * multi-buffer frame. */
static __always_inline __u32 buffers_for(struct xdp_md *ctx, const struct xg_queue *queue)
{
	__u64 len = bpf_xdp_get_buff_len(ctx), frame_max = queue->frame_max;

	if (fits_one_buffer(ctx, frame_max))
		return 1;
	if (len > queue->chain_max || frame_max == 0)
		return 0;
	return (__u32)((len + frame_max - 1) / frame_max);
}

/* Returns how many of the loop's buffers the frame will use, or 0 if the loop cannot accept it. */
static __always_inline __u32 request_buffers(struct xdp_md *ctx, struct xg_queue *queue,
					     __u32 buffers_max, __u64 redirected, __u64 used)
{
	__u32 buffers = buffers_for(ctx, queue);
	__u64 credit = *(volatile __u64 *)&queue->credit;

	if (!buffers || buffers > buffers_max || (__s64)(credit - used) < (__s64)buffers ||
	    !loop_is_consuming(queue, redirected))
		return 0;
	queue->granted_len = queue->frame_max;
	queue->granted = (__s64)(credit - used) > GRANTED_FRAMES ? used + GRANTED_FRAMES : 0;
	return buffers;
}

/* Redirects the frame to the loop if it needs at most `buffers_max` buffers. Returns their number,
 * and the program must then return XDP_REDIRECT; or 0 on failure. The function is global so that
 * the verifier checks it once. */
__noinline int try_redirect(struct xdp_md *ctx, __u32 buffers_max)
{
	__u32 index = ctx->rx_queue_index;
	struct xg_queue *queue = bpf_map_lookup_elem(&queues, &index);
	__u64 redirected, used;
	__u32 buffers;

	if (!queue)
		return 0;
	redirected = *(volatile __u64 *)&queue->redirected;
	used = redirected + *(volatile __u64 *)&queue->extra;
	if (used < queue->granted && fits_one_buffer(ctx, queue->granted_len))
		buffers = 1;
	else
		buffers = request_buffers(ctx, queue, buffers_max, redirected, used);
	if (!buffers || bpf_redirect_map(&xsks, index, 0) != XDP_REDIRECT)
		return 0;
	if (buffers > 1)
		__sync_fetch_and_add(&queue->extra, buffers - 1);
	__sync_fetch_and_add(&queue->redirected, 1);
	return buffers;
}

/* Returns whether a stray should go to the loop. A loop that stands by gets strays only while it
 * has other frames to send, which they must not overtake. All packets of a flow use one queue. */
static __always_inline int prefers_loop(struct xdp_md *ctx, const struct xg_config *cfg)
{
	__u32 index = ctx->rx_queue_index;
	const volatile struct xg_queue *queue;

	if (cfg->has_loops != XG_LOOPS_STAND_BY)
		return cfg->has_loops;
	queue = bpf_map_lookup_elem(&queues, &index);
	return queue && queue->consumed != queue->redirected;
}

/* Works like try_redirect(), and gives the stray a note if it arrives in one buffer. */
static __always_inline int redirect_stray_here(struct xdp_md *ctx, const struct xg_packet *packet,
					       __u32 index, int is_by_id)
{
	const int buffers = try_redirect(ctx, ANY_BUFFERS);
	const struct xg_template *tmpl = bpf_map_lookup_elem(&templates, &index);

	if (buffers == 1 && tmpl && !packet->beyond)
		xg_note_stray((void *)(long)ctx->data, (void *)(long)ctx->data_end, packet, tmpl,
			      index, is_by_id);
	return buffers;
}

/* Also counts `loop_behind`. The function is global so that the verifier checks it once. */
__noinline int redirect_stray(struct xdp_md *ctx, const struct xg_packet *packet, __u32 index,
			      int is_by_id)
{
	if (packet && redirect_stray_here(ctx, packet, index, is_by_id))
		return 1;
	count(XG_COUNT_loop_behind);
	return 0;
}

#endif
