/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Runs the whole pipeline for strays (parse, look up, encapsulate, count). For a lower bound, it
 * can also run only the pipeline's memory accesses.
 */
#ifndef XG_LOOKUP_PIPELINE_H
#define XG_LOOKUP_PIPELINE_H

#include <stdbool.h>

#include "lookup_queries.h"
#include "table/session_table.h"

struct pipeline;
struct xg_forwarder;

/* Creates a pipeline over `table4`, whose sessions all belong to other hosts. `headers` is the
 * header template (128 bytes) that is used for every owner. Returns NULL if memory runs out. */
struct pipeline *pipeline_make(const struct xg_session_table *table4, struct xg_owner_state *owners,
			       const void *headers);

const struct xg_forwarder *pipeline_forwarder(const struct pipeline *p);

/* Writes a TCP ACK from a client to the VIP. `key` is the client's packed IPv4 session key. */
void write_stray(uint8_t *frame, const char *key, uint32_t len);

/* Forwards one frame of `frame_len` bytes for each query, and returns the number of forwarded
 * strays. The time spent on writing the frames is added to *untimed_ns so that it can be
 * subtracted, because in real use the driver writes them. */
uint64_t pipeline_run(struct pipeline *p, const struct queries *q, uint32_t frame_len,
		      uint64_t *untimed_ns);

/* Does only the memory accesses that forwarding cannot avoid. For each frame, it reads a random
 * cache line of `lines` and the frame's first cache line, and copies the outer headers in front. */
uint64_t pipeline_floors(struct pipeline *p, const struct queries *q, const uint64_t *lines,
			 uint64_t line_count, uint64_t *untimed_ns);

#endif
