/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Merges ownership statements into the session tables.
 *
 * A statement is an owner's announcement that a session is open, lingering or closed. A session has
 * one table entry, and only the entry's owner can close it. Conflicts are resolved as follows:
 *
 *   - If two hosts announce an OPEN, the one with the later batch clock wins. On a tie, the higher
 *     host id wins. The loser announces a CLOSE when it receives the winning OPEN.
 *   - Among the statements of one owner, the later log position wins (modulo 2^32). On a tie, OPEN
 *     beats LINGER, and LINGER beats CLOSE.
 *
 * The tables of two hosts can differ after messages were lost or reordered. Comparing the owners'
 * digests reveals the difference. Until the tables are repaired, the socket look-up in each host's
 * kernel decides which host accepts a packet.
 *
 * Only the thread that writes the tables may call these functions.
 */
#ifndef XG_MERGE_H
#define XG_MERGE_H

#include "records/digest.h"
#include "table/session_scan.h"

struct xg_tables {
	struct xg_session_table *v4;
	struct xg_session_table *v6;
	struct xg_digests *digests;
};

/* The values are ordered. If two statements have the same log position, the one with the higher
 * value is the later one, because a batch lists closed sessions before opened ones. */
enum xg_statement_kind {
	XG_STATE_CLOSED = 1,
	XG_STATE_LINGER = 2,
	XG_STATE_OPEN = 3,
};

struct xg_statement {
	struct xg_session_id session;
	__u64 clock;		/* The hybrid logical clock of an OPEN, or 0 if there is none. */
	__u32 position;
	__u32 now_ms;
	__u16 owner;
	__u8 kind;		/* enum xg_statement_kind */
};

enum xg_outcome {
	XG_MERGE_APPLIED,		/* The entry was stored or removed. */
	XG_MERGE_STALE,		/* The owner made a later statement, or a CLOSE had no entry. */
	XG_MERGE_LOST_CONFLICT,		/* Another owner's OPEN is later. */
	XG_MERGE_TABLE_FULL,		/* The table has no free slot. */
};

static inline struct xg_session_table *xg_table_of(const struct xg_tables *tables, int family)
{
	return family == 4 ? tables->v4 : tables->v6;
}

struct xg_merge_result {
	enum xg_outcome outcome;
	__u16 owner;	/* The owner of the previous entry, or XG_HOST_UNOWNED. */
	__u8 kind;	/* The kind of the previous entry, or 0 if there was none. */
	/* The state that the statement's owner had announced for the session before the merge, as
	 * xg_announced_state() returns it. */
	__u8 announced;
};

/* Merges one statement. Set `own` if the statement is this host's own. Such statements always come
 * in order, so their log position is not checked. An own OPEN also beats any entry. That entry
 * arrived first, although its clock may be later than that of this host's pending batch. */
struct xg_merge_result xg_merge(const struct xg_tables *tables,
				const struct xg_statement *statement, bool own);

/* Returns the state that `owner` has announced for the session in its current epoch, according to
 * the table: XG_STATE_OPEN, XG_STATE_LINGER, or 0 for none. */
__u8 xg_announced_state(const struct xg_tables *tables, const struct xg_session_id *session,
			__u16 owner);

/* Returns whether a valid entry is in its owner's digest, and in a bucket that `bitmap` selects.
 * Bucket b is bit (b & 7) of byte (b >> 3). Entries of the previous epoch are in no digest. */
bool xg_is_in_buckets(const struct xg_tables *tables, const struct xg_session_id *session,
		      __u64 meta, const __u8 *bitmap);

/* An owner has resent all sessions in the buckets of `bitmap`, as of its batch `position`. */
struct xg_repair {
	const __u8 *bitmap;
	__u32 position;
};

/* Does one step of a scan that removes the sessions that the repairs did not include. `repairs` is
 * indexed by the scan's owners. Returns the number of removed sessions. */
__u64 xg_prune(const struct xg_tables *tables, int family, struct xg_scan *scan,
	       const struct xg_repair *repairs);

#endif
