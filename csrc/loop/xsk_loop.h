/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Declares the AF_XDP loop of one RX queue: RX burst, forward, TX, completion and fill.
 *
 * One thread runs each loop. Other threads may call only the functions marked "(any thread)". The
 * caller creates the rings and the UMEM with libxdp, and keeps them until the loop is destroyed.
 *
 * No other C code accesses the rings. Each UMEM frame is always in exactly one of three states:
 * free, receiving (fill ring, driver or RX ring), or sending (TX or completion ring). The three
 * counts always add up to the total, and agree with the ring positions.
 *
 * The loop and the XDP program use credit-based flow control, through struct xg_queue
 * (packet/map_layout.h). The loop gives the kernel as many frames as the RX ring has entries, and
 * publishes that number as the credit. As long as the XDP program stays within the credit, no
 * redirected frame is dropped because of an empty fill ring or a full RX ring. A multi-buffer frame
 * uses one unit of credit per buffer. A loop that cannot send stops receiving. Its credit then runs
 * out, and the XDP program forwards frames without the loop. A loop that is behind with the copies
 * of floods refuses only further floods (flood_backlog.h).
 */
#ifndef XG_XSK_LOOP_H
#define XG_XSK_LOOP_H

#include <stdint.h>

#include "packet/map_layout.h"
#include "forward/forward.h"

struct xsk_ring_prod;
struct xsk_ring_cons;

/* The rings of an AF_XDP socket, and the range of UMEM frames that only this loop uses. */
struct xg_loop_rings {
	struct xsk_ring_prod *fill;
	struct xsk_ring_cons *completion;
	struct xsk_ring_cons *rx;
	struct xsk_ring_prod *tx;
	uint8_t *umem;		/* The start of the UMEM. */
	uint64_t first_frame;	/* The index of the loop's first frame in the UMEM. */
	uint32_t frames;
	uint32_t frame_size;	/* In bytes, and a power of two. */
	/* The number of fill ring frames that are excluded from the credit. In zero-copy mode, the
	 * driver also receives the host's ordinary traffic into UMEM frames. This reserve keeps
	 * that traffic flowing while the loop is stalled. The caller may already have put up to
	 * this many frames on the fill ring, which must be the lowest ones. */
	uint32_t driver_frames;
	/* The maximum number of buffers per frame. 0 or 1 means a socket without XDP_USE_SG. */
	uint32_t buffers;
	/* Set if the socket prefers busy polling, so that each system call polls the driver. */
	uint32_t busy_poll;
	/* Set if the socket was bound without XDP_USE_NEED_WAKEUP, as the benchmark does. The
	 * kernel then never sets the need-wakeup flag, although it still needs a system call to
	 * transmit. The loop therefore makes the call without checking the flag. */
	uint32_t always_kick;
	uint32_t burst;		/* Buffers per iteration, up to XG_BURST. 0 selects XG_BURST. */
	int fd;			/* The socket, or -1 if the rings are simulated without a kernel. */
};

/* The number of the loop's UMEM frames in each state. */
struct xg_loop_frames {
	uint32_t free;
	uint32_t receiving;	/* Includes a partially received chain, and waiting floods. */
	uint32_t sending;
};

struct xg_xsk_loop;

/* The maximum number of buffers per frame. It equals the kernel's default MAX_SKB_FRAGS. */
#define XG_BUFFERS_MAX 17

/* Creates a loop with its own copy of `forwarder`. The copy counts into queue->counters. Frames
 * that a previous loop left unread are counted as lost. Returns 0, -EINVAL for invalid frame counts
 * or sizes, -ENOMEM, or an error of eventfd(). */
int xg_xsk_loop_create(struct xg_xsk_loop **loop, const struct xg_loop_rings *rings,
		       const struct xg_forwarder *forwarder, struct xg_queue *queue);
void xg_xsk_loop_destroy(struct xg_xsk_loop *loop);

/* Revokes the credit of a queue whose loop is gone, and counts its unread frames as lost. */
static inline void xg_queue_abandon(struct xg_queue *queue)
{
	uint64_t redirect_count;

	__atomic_store_n(&queue->credit, 0, __ATOMIC_RELEASE);
	__atomic_store_n(&queue->backlog, 0, __ATOMIC_RELEASE);
	redirect_count = __atomic_load_n(&queue->redirected, __ATOMIC_ACQUIRE);
	queue->counters[XG_COUNT_loop_lost] += redirect_count - queue->consumed;
	__atomic_store_n(&queue->consumed, redirect_count, __ATOMIC_RELEASE);
}

/* Refills the fill ring and publishes the credit. Call this function once before adding the socket
 * to the XSKMAP. After that, xg_xsk_loop_iterate() calls it in each iteration. */
void xg_xsk_loop_refill(struct xg_xsk_loop *loop);

/* Runs one iteration, which handles at most one burst. Returns the number of buffers received. */
uint32_t xg_xsk_loop_iterate(struct xg_xsk_loop *loop);

/* Runs iterations until xg_xsk_loop_stop() is called, and sleeps in poll() while idle. Then drains
 * the frames that were already redirected, for at most XG_LOOP_DRAIN_MS. Returns 0, an error of
 * poll(), or -ENODATA if redirected frames repeatedly fail to arrive. */
int xg_xsk_loop_run(struct xg_xsk_loop *loop);

/* (any thread) Revokes the credit, so that the XDP program forwards all frames itself.
 *
 * If the loop is publishing its credit at that moment, its store may be the later one. Only a full
 * barrier in each iteration could prevent that. Instead, the loop withdraws the credit again with
 * the refill after its next burst, or when xg_xsk_loop_run() ends. It still sends that burst. */
void xg_xsk_loop_revoke_credit(struct xg_xsk_loop *loop);

/* (any thread) Makes xg_xsk_loop_run() drain the rings and return. */
void xg_xsk_loop_stop(struct xg_xsk_loop *loop);

/* Counts the redirected frames that were lost. A frame counts as lost in two cases:
 *   - The kernel reports the frame as dropped.
 *   - The frame has still not arrived, and nothing was redirected since the previous call.
 * xg_xsk_loop_run() calls this function at most ten times per second. */
void xg_xsk_loop_account(struct xg_xsk_loop *loop);

/* Reports how many UMEM frames are in each state. Call it from the loop's thread, or while the loop
 * is not running. Returns 0, or -EUCLEAN if the counts do not add up or disagree with the rings. */
int xg_xsk_loop_frames(const struct xg_xsk_loop *loop, struct xg_loop_frames *frames);

/* The time limit for draining. Even a slow driver completes a transmission within milliseconds. */
#define XG_LOOP_DRAIN_MS 500

#endif
