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

/* Writes a CLOSE event for up to `limit` of this host's entries in the services for which
 * is_removed[slot] is set, and returns their number. The array has `slots` elements. */
size_t xg_close_services(const struct xg_tables *tables, uint16_t own_host,
			 const uint8_t *is_removed, size_t slots, struct xg_event *out,
			 size_t limit, uint64_t now_ns);

/* A step ends after this many removals, which take a few milliseconds. */
#define XG_DROPS_PER_STEP 16384u

/* Does one step of a scan (session_scan.h) that removes the other hosts' entries of such services
 * from one table. Returns the number of removed entries. */
size_t xg_drop_services(const struct xg_tables *tables, uint16_t own_host,
			const uint8_t *is_removed, size_t slots, int family, __u64 *cursor);

#endif
