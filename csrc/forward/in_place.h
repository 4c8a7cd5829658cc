/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Declares the forwarding of frames that lie in one buffer, such as the UMEM of a Python program.
 */
#ifndef XG_IN_PLACE_H
#define XG_IN_PLACE_H

#include "forward/forward.h"

/* A frame's position in the buffer. The struct is packed, because a Python buffer of them may have
 * any alignment. */
struct xg_place {
	__u64 offset;
	__u64 len;
} __attribute__((packed));

/* A frame that is not to be sent. */
struct xg_remaining {
	struct xg_place place;
	uint32_t verdict;
	uint32_t key_len;	/* As returned by xg_forward_frame_key(). */
	__u64 key[XG_KEY_WORDS_MAX];
};

/*
 * Gives each of `count` frames in the `size` bytes of `memory` a verdict, and rewrites the frames
 * that are to be sent. The forwarder must have no unicast flood copies.
 *
 * The places of those frames are moved to the front of `places`, and *sent becomes their number.
 * The other places follow them, and `remaining` describes these. Both groups keep their order.
 * `remaining` must have `count` elements.
 *
 * If `split` is NULL, a frame that needs fragments remains, and a segment that only cutting could
 * send gets its ICMP error. Otherwise it has `count` elements, and such frames count as to be sent.
 * Their places have a length of 0, and the same elements of `split` are for xg_send_fragments().
 *
 * Returns 0, or -ERANGE if a place is not inside `memory`. Nothing is changed then, and
 * remaining[0].place is that place.
 */
int xg_forward_in_place(struct xg_forwarder *forwarder, uint8_t *memory, size_t size,
			struct xg_place *places, size_t count, struct xg_remaining *remaining,
			struct xg_frame *split, size_t *sent);

typedef void (*xg_frame_sink)(void *context, const uint8_t *data, uint32_t len);

/* Passes each fragment of a frame to `sink`, which must copy it. */
void xg_send_fragments(struct xg_forwarder *forwarder, struct xg_frame *frame, xg_frame_sink sink,
		       void *context);

#endif
