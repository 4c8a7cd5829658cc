// SPDX-License-Identifier: BSD-2-Clause
/*
 * Runs the thread of an AF_XDP loop: waits between iterations, counts lost frames and shuts down.
 */
#include <errno.h>
#include <poll.h>
#include <sys/eventfd.h>
#include <sys/socket.h>

#include <xdp/xsk.h>

#include "loop/flood_backlog.h"
#include "loop/xsk_chain.h"

#define IDLE_MS 1000		/* An idle loop wakes up this often to check for drops. */
#define PENDING_MS 1		/* The retry delay if the kernel could not send all frames. */
#define DOWN_MS 100		/* The retry delay while the interface is down. */
/* The sleep between two bursts under load, which works like interrupt moderation. Waking the loop's
 * thread costs more than forwarding a frame, both on the waking CPU and on the loop's. So while
 * frames arrive less than half of this time apart, the loop sleeps for this long instead of waiting
 * in poll(). The sleep delays a frame by at most this time. */
#define MODERATION_NS 200000
#define ACCOUNT_INTERVAL_NS (100 * NS_PER_MS)
/* The loop exits after this many consecutive losses that the kernel did not report. By then the
 * socket evidently receives nothing, and each further redirect would cost a client a
 * retransmission. A single loss is tolerated, because the driver may have rejected one frame. */
#define SILENT_LOSSES_MAX 5
/* If two iterations are further apart than this (twice the longest poll timeout), the thread must
 * have been suspended, so the frames in the RX ring are stale. */
#define STALE_NS (2 * IDLE_MS * NS_PER_MS)

/* Adds `count` to the lost frames. `count` is negative if frames that were counted as lost have
 * arrived after all. */
static void count_lost(struct xg_xsk_loop *loop, int64_t count)
{
	if (!count)
		return;
	loop->lost += (uint64_t)count;
	loop->lost_credit += (uint64_t)count;
	loop->queue->counters[XG_COUNT_loop_lost] += (uint64_t)count;
	publish((uint64_t *)&loop->queue->consumed, consumed(loop));
	xg_loop_publish_credit(loop);
}

/* Frees the buffers of a chain whose last descriptor will never arrive, so that the next descriptor
 * starts a new frame. */
static void abort_incomplete_chain(struct xg_xsk_loop *loop)
{
	if (!xg_chain_is_open(&loop->chain))
		return;
	xg_free_buffers(loop, loop->chain.buffers, loop->chain.count);
	loop->queue->counters[XG_COUNT_chain_refused]++;
	xg_end_chain(loop);
	publish((uint64_t *)&loop->queue->consumed, consumed(loop));
}

/* Detects redirected frames that never arrived and that the kernel did not count as dropped. That
 * happens if the driver rejects a frame, or if the XDP program runs under BPF_PROG_TEST_RUN. Unless
 * they are counted as lost, such frames make the loop look stalled forever. They are counted once
 * the RX ring is empty and no frame was redirected since the last check. */
static void detect_silent_loss(struct xg_xsk_loop *loop)
{
	uint64_t redirect_count = redirected(loop);
	uint64_t used = used_credit(loop);
	uint64_t before = loop->seen_used;

	loop->seen_used = used;
	/* The test for new redirects compares `used`, the sum of `redirected` and `extra`. Either
	 * of the XDP program's two additions may become visible first. */
	if (used != before || xsk_cons_nb_avail(loop->rings.rx, 1))
		return;
	abort_incomplete_chain(loop);
	if (redirect_count != consumed(loop)) {
		loop->silent_losses = loop->frames_received == loop->seen_frames_received ?
					      loop->silent_losses + 1 :
					      1;
		loop->seen_frames_received = loop->frames_received;
	}
	count_lost(loop, (int64_t)(redirect_count - consumed(loop)));
	/* The queue is idle, so any credit that the XDP program has used and that no received frame
	 * accounts for must belong to lost frames. While frames are in flight, that amount cannot
	 * be computed. */
	loop->lost_credit = used - loop->base_credit - loop->received_credit;
	xg_loop_publish_credit(loop);
}

/* Updates the counters from the kernel's statistics of dropped frames and invalid descriptors. */
static void read_statistics(struct xg_xsk_loop *loop)
{
	struct xdp_statistics statistics = { 0 };
	socklen_t len = sizeof(statistics);
	uint64_t dropped;

	if (loop->rings.fd < 0 ||
	    getsockopt(loop->rings.fd, SOL_XDP, XDP_STATISTICS, &statistics, &len))
		return;
	dropped = statistics.rx_dropped + statistics.rx_ring_full;
	count_lost(loop, (int64_t)(dropped - loop->dropped));
	loop->dropped = dropped;
	loop->queue->counters[XG_COUNT_tx_refused] += statistics.tx_invalid_descs - loop->refused;
	loop->refused = statistics.tx_invalid_descs;
}

void xg_xsk_loop_account(struct xg_xsk_loop *loop)
{
	read_statistics(loop);
	detect_silent_loss(loop);
}

/* Drops all waiting frames after this thread was suspended for seconds. The frames are
 * stale, and their senders have retransmitted them by now. */
static void drop_stale(struct xg_xsk_loop *loop)
{
	struct xsk_ring_cons *rx = loop->rings.rx;
	uint32_t index = 0;
	uint32_t count = xsk_ring_cons__peek(rx, rx->size, &index);

	for (uint32_t i = 0; i < count; i++) {
		loop->chain.is_bad = true;
		xg_chain_append(loop, xsk_ring_cons__rx_desc(rx, index + i), XG_COUNT_loop_stale);
	}
	if (count)
		xsk_ring_cons__release(rx, count);
	loop->received += count;
	xg_backlog_drop(loop);
	publish((uint64_t *)&loop->queue->consumed, consumed(loop));
}

static int timeout_ms(const struct xg_xsk_loop *loop)
{
	if (loop->is_down)
		return DOWN_MS;
	if (loop->rings.busy_poll)
		return 0;	/* Busy polling has no interrupt that would wake up poll(). */
	return loop->kick_pending || loop->backlog.count ? PENDING_MS : IDLE_MS;
}

/* Sleeps until a frame arrives, the loop is stopped or the timeout expires. If the TX ring is full,
 * the function waits for POLLOUT instead of POLLIN. The loop cannot read frames in that state, so
 * POLLIN would stay set and the loop would spin. */
static int wait(struct xg_xsk_loop *loop)
{
	short events = xg_receivable(loop) ? POLLIN : POLLOUT;
	struct pollfd fds[2] = {
		{ .fd = loop->stop_fd, .events = POLLIN },
		{ .fd = loop->rings.fd, .events = events },
	};

	if (poll(fds, 2, timeout_ms(loop)) < 0 && errno != EINTR)
		return -errno;
	return 0;
}

/* Waits for the next frames. `is_dense` is the state of the interrupt moderation. It is set when
 * poll() returns within half of MODERATION_NS, and cleared when no frame has arrived during a
 * sleep. */
static int wait_moderated(struct xg_xsk_loop *loop, bool *is_dense)
{
	const struct timespec pause = { .tv_nsec = MODERATION_NS };
	uint64_t began_ns = now_ns();
	int rc;

	if (*is_dense && !loop->rings.busy_poll) {
		nanosleep(&pause, NULL);
		*is_dense = xsk_cons_nb_avail(loop->rings.rx, 1) && xg_receivable(loop);
		return 0;
	}
	rc = wait(loop);
	*is_dense = now_ns() - began_ns < MODERATION_NS / 2;
	return rc;
}

/* Drains the loop: forwards the frames that were already redirected, and counts any that remain at
 * the deadline as lost. */
static void finish(struct xg_xsk_loop *loop)
{
	uint64_t deadline = now_ns() + XG_LOOP_DRAIN_MS * NS_PER_MS;
	const struct timespec pause = { .tv_nsec = 100000 };

	do {
		uint32_t count = xg_xsk_loop_iterate(loop);

		read_statistics(loop);
		if (redirected(loop) == consumed(loop) && loop->sent == loop->completed &&
		    !loop->backlog.count)
			break;
		if (!count)
			nanosleep(&pause, NULL);
		if (loop->sent != loop->completed)
			xg_loop_kick(loop);
	} while (now_ns() < deadline && !loop->is_down);
	xg_backlog_drop(loop);
	count_lost(loop, (int64_t)(redirected(loop) - consumed(loop)));
}

int xg_xsk_loop_run(struct xg_xsk_loop *loop)
{
	bool is_dense = false;
	int rc = 0;

	while (!rc && !__atomic_load_n(&loop->is_stopping, __ATOMIC_SEQ_CST)) {
		const uint64_t sent_before = loop->sent;
		uint64_t now = now_ns();
		uint32_t count;

		if (now - loop->polled_at_ns > STALE_NS)
			drop_stale(loop);
		loop->polled_at_ns = now;
		if (now - loop->accounted_at_ns > ACCOUNT_INTERVAL_NS) {
			loop->accounted_at_ns = now;
			xg_xsk_loop_account(loop);
		}
		count = xg_xsk_loop_iterate(loop);
		if (loop->silent_losses >= SILENT_LOSSES_MAX)
			rc = -ENODATA;
		else if (!count && loop->sent == sent_before)
			rc = wait_moderated(loop, &is_dense);
	}
	xg_xsk_loop_revoke_credit(loop);
	finish(loop);
	return rc;
}
