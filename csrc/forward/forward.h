/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Declares the forwarder, which gives each frame of a burst a verdict and encapsulates strays.
 *
 * Each thread needs its own forwarder. Another thread may concurrently write the session tables,
 * owner states, templates and flood list. Frames are ordinary memory that belongs to the caller,
 * and are rewritten in place. No function allocates. Errors are returned as -errno, and are listed
 * with each function.
 *
 * An AF_XDP loop uses a forwarder for all but ordinary strays (loop/noted_strays.h): floods,
 * chained and oversized frames. Python uses one to forward (in_place.h) and explain frames.
 *
 * The loop receives only the frames that the XDP program redirects: packets of sessions that the
 * local kernel does not have. The forwarder looks up the owner and applies packet/decide.h:
 *
 *   another host is the owner     The packet is sent to that host.
 *   no owner, or this host        The packet is flooded, and the host with the socket accepts it.
 *   the session may be new        The packet is passed to the local stack. An AF_XDP loop cannot
 *                                 do that, so it drops the packet with the verdict `overtaken`.
 *
 * The forwarder also floods misdirected tunnel packets, after the XDP program has validated them.
 * A forwarder that has a receiver (receive.h) validates and decapsulates tunnel packets itself.
 * Only the forwarders that Python creates have a receiver.
 *
 * Flood rate limits and the cache of first fragments exist only in the XDP program.
 */
#ifndef XG_FORWARD_H
#define XG_FORWARD_H

#include "forward/forwarder.h"

/* Gives each of `count` frames a verdict, rewrites the frames that are to be sent, and counts the
 * verdicts. Returns 0, or -E2BIG if `count` exceeds XG_BURST. */
int xg_forward_burst(struct xg_forwarder *forwarder, struct xg_frame *frames, uint32_t count);

/* Writes the key of a frame's session, which for an ICMP error is the quoted session. Returns the
 * key's length in bytes, or 0 if the frame has no ports or belongs to no service. */
uint32_t xg_forward_frame_key(const struct xg_forwarder *forwarder, const uint8_t *data,
			      uint32_t len, __u64 key[XG_KEY_WORDS_MAX]);

/* xg_forward_fragment() and xg_forward_copy() write an additional frame into `to`. On entry,
 * to->data must point into a buffer that has to->headroom free bytes before that address and
 * to->len free bytes after it. On return, `to` describes the frame to send. */

/* Writes the next fragment and decrements frame->result.fragments. Returns 0, -ENOSPC if `to` is
 * too small, or -ENOENT if the destination's template is missing or has changed. An error sets
 * `fragments` to 0, because the remaining fragments would be useless. */
int xg_forward_fragment(struct xg_forwarder *forwarder, struct xg_frame *frame,
			struct xg_frame *to);

/* Writes the next flood copy and decrements frame->result.copies, even on an error. If the copy
 * exceeds its path MTU, only its first fragment is written to `to`, and frame->result.fragments is
 * set to the number of remaining fragments.
 *
 * Returns 0 or one of these errors:
 *   -ENOSPC     `to` is too small.
 *   -EMSGSIZE   The copy is too big and cannot be fragmented.
 *   -ENOENT     The destination has no template. */
int xg_forward_copy(struct xg_forwarder *forwarder, struct xg_frame *frame, struct xg_frame *to);

#endif
