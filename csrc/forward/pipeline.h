/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Defines the state that the stages of the forwarder's pipeline share.
 *
 * The stages use these terms:
 *
 *   burst     the frames of one call of xg_forward_burst(), at most XG_BURST
 *   half      the frames of a burst that pass a stage together, at most XG_HALF_BURST
 *   pattern   the header bytes that all frames to one service share, whatever their client
 *   matched   a frame that matches the pattern of the last parsed frame, and needs no parsing
 *   run       consecutive matched frames within a half
 *   class     the kind of frame that parsing found, which selects its handler in the send stage
 *
 * Only forward.c and explain.c include this file.
 */
#ifndef XG_PIPELINE_H
#define XG_PIPELINE_H

#include "forward/forwarder.h"
#include "forward/header_match.h"
#include "table/session_burst.h"

_Static_assert(XG_BURST == 2 * XG_HALF_BURST, "two halves: one is parsed, one is looked up");

/* The session look-up for one address family in one half of a burst. */
struct lookup {
	__u64 keys[XG_HALF_BURST * XG_KEY_WORDS_MAX];
	uint32_t count;
	struct xg_burst_plan plan;
};

struct run {
	uint32_t frame;		/* The index of the run's first frame in the burst. */
	uint32_t key;		/* The index of that frame's key among its family's keys. */
	uint32_t count;
	uint8_t family;
	const struct xg_service *service;
};

struct half {
	struct lookup v4;
	struct lookup v6;
	/* The header words of the matched frames, at each frame's index within the half. */
	struct xg_header_words matched;
	__u32 hashes[XG_HALF_BURST];	/* The flow hashes of the matched frames. */
	struct run runs[XG_HALF_BURST];
	uint32_t run_count;
};

enum frame_class {
	CLASS_SENT,		/* The fast path has already encapsulated the frame. */
	CLASS_DECIDED,		/* The parse stage has already set the verdict. */
	CLASS_SERVICE,		/* A packet to a service, forwarded according to its session. */
	CLASS_ICMP_ERROR,	/* An ICMP error, forwarded according to the quoted session. */
	CLASS_TUNNEL,		/* A tunnel packet for this host. */
	CLASS_NOTED,		/* A frame with a note from the XDP program (loop_note.h). */
};

struct pipeline {
	struct xg_packet packets[XG_BURST];
	const struct xg_service *services[XG_BURST];
	uint8_t key_index[XG_BURST];	/* The index of each frame's key in its family's look-up. */
	uint8_t class[XG_BURST];	/* enum frame_class */
	uint32_t count;
	struct pattern pattern;
	struct half halves[2];
};

static inline struct lookup *lookup_of(struct half *half, const struct xg_packet *packet)
{
	return packet->family == 4 ? &half->v4 : &half->v6;
}

static inline const __u64 *metas_of(const struct half *half, const struct run *run)
{
	return (run->family == 4 ? half->v4.plan.metas : half->v6.plan.metas) + run->key;
}

/* Resets the frame's result: it has no outer headers yet, no fragments and no copies. */
static inline void clear_result(struct xg_frame *frame)
{
	frame->result.fragments = frame->result.copies = 0;
	frame->state.outer_len = frame->state.inner_mtu = 0;
}

static inline void prefetch_for_writing(const uint8_t *line)
{
	/* Without the empty asm, gcc 12 treats the function as a no-op and removes its calls. */
	__asm__ volatile("");
	__builtin_prefetch(line, 1);
}

#endif
