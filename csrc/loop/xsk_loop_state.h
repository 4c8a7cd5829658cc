/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Defines the state and the helpers that the two source files of the AF_XDP loop share.
 *
 * xsk_loop.c runs one iteration, and xsk_loop_run.c runs the thread around the iterations.
 */
#ifndef XG_XSK_LOOP_STATE_H
#define XG_XSK_LOOP_STATE_H

#include <stdbool.h>
#include <sys/socket.h>
#include <time.h>

#include "loop/xsk_loop.h"

#ifndef SOL_XDP
#define SOL_XDP 283
#endif

#define NS_PER_MS 1000000ull

/* One buffer of a received frame. */
struct xg_buffer {
	uint64_t address;
	uint32_t len;
};

/* A multi-buffer frame whose last descriptor has not arrived yet. xsk_chain.h assembles it. */
struct xg_chain {
	struct xg_buffer buffers[XG_BUFFERS_MAX];
	uint32_t count;
	uint64_t bytes;
	bool is_bad;		/* The chain is invalid, so all its buffers are freed. */
};

/* A flood that has yet to be copied to some hosts. */
struct xg_waiting_flood {
	struct xg_frame frame;
	uint64_t chunk;
	bool is_sent;		/* The frame's own destination has been sent the packet. */
	uint32_t rest_count;
	struct xg_buffer rest[XG_BUFFERS_MAX - 1];	/* The frame's buffers after its first. */
};

/* The waiting floods, oldest first (flood_backlog.h). */
struct xg_backlog {
	struct xg_waiting_flood *floods;	/* A ring with an entry for each UMEM frame. */
	uint32_t first;
	uint32_t count;
	uint32_t buffers;	/* The number of UMEM frames that the floods occupy. */
	uint32_t copies;	/* The number of their unsent copies. */
};

struct xg_xsk_loop {
	struct xg_loop_rings rings;
	struct xg_forwarder forwarder;
	struct xg_queue *queue;
	uint64_t *free;		/* A stack of the addresses of free UMEM frames. */
	uint32_t free_count;
	uint32_t receive_max;	/* The maximum number of frames that the kernel holds for RX. */
	uint32_t capacity;		/* The number of packet bytes that fit in one buffer. */
	uint64_t base;		/* The queue's `redirected` count when the loop was created. */
	uint64_t filled;	/* The total number of buffers put on the fill ring. */
	uint64_t received;	/* The total number of buffers read from the RX ring. */
	uint64_t frames_received; /* The total number of completely received frames. */
	uint64_t lost;		/* Redirected frames that never arrived, and used no buffer. */
	uint64_t dropped;	/* The lost frames that the kernel reported as dropped. */
	/* The next three fields count credit, whose unit is one buffer. */
	uint64_t base_credit;	/* The credit that was used before the loop was created. */
	uint64_t received_credit;		/* The credit that the received frames used. */
	uint64_t lost_credit;	/* The credit that the lost frames used. */
	struct xg_chain chain;
	struct xg_backlog backlog;
	uint64_t seen_used;	/* The used credit at the last check for unreported losses. */
	uint64_t seen_frames_received;	/* `frames_received` at the last unreported loss. */
	/* The number of unreported losses in a row, with no frame received between them. */
	uint32_t silent_losses;
	uint64_t sent;
	uint64_t completed;
	uint64_t refused;	/* The kernel's count of invalid TX descriptors at the last read. */
	uint64_t polled_at_ns;
	uint64_t accounted_at_ns;
	int stop_fd;
	bool kick_pending;
	bool is_down;		/* The interface is down or was deleted. */
	bool is_revoked;		/* Accessed atomically. */
	bool is_stopping;	/* Accessed atomically. */
};

static inline uint64_t now_ns(void)
{
	struct timespec now;

	clock_gettime(CLOCK_MONOTONIC, &now);
	return (uint64_t)now.tv_sec * 1000000000ull + (uint64_t)now.tv_nsec;
}

/* Stores a value that the XDP program reads on another core. The release store ensures that the
 * corresponding ring updates are visible first. */
static inline void publish(uint64_t *target, uint64_t value)
{
	__atomic_store_n(target, value, __ATOMIC_RELEASE);
}

static inline uint64_t redirected(const struct xg_xsk_loop *loop)
{
	return __atomic_load_n(&loop->queue->redirected, __ATOMIC_ACQUIRE);
}

static inline uint64_t consumed(const struct xg_xsk_loop *loop)
{
	return loop->base + loop->frames_received + loop->lost;
}

/* Returns how much credit the XDP program has used. */
static inline uint64_t used_credit(const struct xg_xsk_loop *loop)
{
	return redirected(loop) + __atomic_load_n(&loop->queue->extra, __ATOMIC_ACQUIRE);
}

static inline uint64_t chunk_of(const struct xg_xsk_loop *loop, uint64_t address)
{
	return address & ~((uint64_t)loop->rings.frame_size - 1);
}

static inline void put_free(struct xg_xsk_loop *loop, uint64_t address)
{
	/* The stack can be full only if a frame was returned twice. */
	if (loop->free_count < loop->rings.frames)
		loop->free[loop->free_count++] = chunk_of(loop, address);
}

/* Publishes the credit. The XDP program may redirect frames until the queue's `redirected` plus
 * `extra` reaches the credit. Publishes 0 once the credit has been revoked. */
void xg_loop_publish_credit(struct xg_xsk_loop *loop);

/* Wakes the kernel to transmit the TX ring. If frames remain unsent, sets `kick_pending`. */
void xg_loop_kick(struct xg_xsk_loop *loop);

#endif
