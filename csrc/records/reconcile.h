/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Compares the kernel's sockets with the sessions that this host has announced.
 *
 * The comparison runs at startup and after socket events were lost. It produces the missed OPEN and
 * CLOSE events, which the caller passes to xg_batch_absorb() like events from the ring buffer.
 *
 * It is a mark-and-sweep pass in three steps, between which other events may be absorbed. All
 * sessions of this host are marked. A socket or an OPEN event clears its session's mark. The
 * sessions that remain marked have closed.
 *
 * Only the thread that writes the tables may call these functions.
 */
#ifndef XG_RECONCILE_H
#define XG_RECONCILE_H

#include <stddef.h>
#include <stdint.h>

#include "records/merge.h"

/* Marks this host's open sessions, except in the services for which is_skipped[slot] is set. The
 * array has `slots` elements. */
void xg_reconcile_begin(const struct xg_tables *tables, uint16_t own_host,
			const uint8_t *is_skipped, size_t slots);

/* Clears the marks of `count` sockets, which are given as OPEN events. Copies the events of those
 * that are not announced as open to `out`, and returns their number. The caller must absorb these
 * events before any that the kernel reports later. */
size_t xg_reconcile_sockets(const struct xg_tables *tables, uint16_t own_host,
			    const struct xg_event *sockets, size_t count, struct xg_event *out);

/* Writes a CLOSE event, stamped `now_ns`, for up to `limit` marked sessions, and clears their
 * marks. Returns the number of events. No mark is left if that is below `limit`. */
size_t xg_reconcile_stale(const struct xg_tables *tables, uint16_t own_host, struct xg_event *out,
			  size_t limit, uint64_t now_ns);

/*
 * Removes the other hosts' entries of the services for which is_removed[slot] is set. The array has
 * `slots` elements.
 *
 * This host's own entries must be announced as closed. For up to `limit` of them, the function
 * writes a CLOSE event to `out`, and it returns the number of these events.
 */
size_t xg_drop_services(const struct xg_tables *tables, uint16_t own_host,
			const uint8_t *is_removed, size_t slots, struct xg_event *out, size_t limit,
			uint64_t now_ns);

#endif
