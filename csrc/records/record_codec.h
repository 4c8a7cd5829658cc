/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Encodes this host's ownership records, and applies those of its peers to the session tables.
 *
 * Only the thread that writes the tables may call these functions. This codec and log_payload.h are
 * the only C code that parses gossip messages. Only xg_batch_create() allocates.
 */
#ifndef XG_RECORD_CODEC_H
#define XG_RECORD_CODEC_H

#include <stddef.h>

#include "records/merge.h"
#include "records/record_format.h"

/* The maximum number of sessions in a batch, which is more than fit in a 1400-byte datagram. */
#define XG_BATCH_MAX 256
/* The number of events by which the prefetch of a session's first table bucket runs ahead of the
 * processing. The value is a power of two. */
#define XG_PREFETCH_DISTANCE 16
/* The number of events between a session's first and second prefetch. The second one must wait,
 * because the contents of the first table bucket determine whether the second bucket is needed. */
#define XG_PREFETCH_SECOND 8
/* The maximum number of conflicts reported for one section. Further conflicts are only counted, in
 * `rivals_dropped`. The host that lost such a conflict is notified again later. */
#define XG_RIVALS_MAX 64
/* In a translation table, this value marks a service that this host does not have. */
#define XG_SERVICE_UNKNOWN 0xffff

/* The most entries that one xg_snapshot_encode() call skips, which takes about 0.1 ms. */
#define XG_SNAPSHOT_SKIPPED_MAX 2048

/* Builds the table key for an event's session. An IPv6 key has three words. An IPv4 key has one,
 * and the other two are set to 0. */
void xg_session_key(__u64 key[XG_KEY_WORDS_MAX], const struct xg_event *event);

/* Computes the hash of a session whose key and family (4 or 6) are set, and prefetches its first
 * bucket, which is where most sessions are stored. */
void xg_session_prepare(const struct xg_tables *tables, struct xg_session_id *session);

/* The timestamps that all records of one batch share. */
struct xg_moment {
	__u64 clock;		/* The hybrid logical clock of the batch. */
	__u32 position;		/* The batch's position in its sender's log, modulo 2^32. */
	__u32 now_ms;		/* This host's CLOCK_MONOTONIC, modulo 2^32. */
};

/* ---- Local events ---- */

/* The session changes that have not been announced to the peers yet, with one item per session. */
struct xg_batch;

struct xg_batch_counts {
	__u64 ignored;		/* Events of other kinds or families, and CLAIMs after a close. */
	__u64 refused;		/* OPENs that did not fit in the table but are still announced. */
	__u64 cancelled;	/* Sessions that opened and closed before they were announced. */
};

/* Creates an empty batch. Returns 0 or -ENOMEM. */
int xg_batch_create(struct xg_batch **batch);
void xg_batch_destroy(struct xg_batch *batch);
unsigned int xg_batch_pending(const struct xg_batch *batch);
struct xg_batch_counts xg_batch_counts(const struct xg_batch *batch);

/* Applies `count` local events (struct xg_event, any alignment) to the tables, and queues their
 * records in the batch. Returns the number of events consumed. If that is less than `count`, the
 * batch is full: encode it, and call again with the remaining events. */
size_t xg_batch_absorb(struct xg_batch *batch, struct xg_tables tables, __u16 own_host,
		       const void *events, size_t count, const struct xg_moment *moment);

/* Encodes the batch into at most `capacity` bytes at `out`, and returns the number of bytes. The
 * sections are written in the order CLOSE4, LINGER4, CLOSE6, LINGER6, OPEN4, OPEN6. Encoded records
 * are removed from the batch, and records that do not fit remain in it. */
size_t xg_batch_encode(struct xg_batch *batch, __u8 *out, size_t capacity);

/* Encodes the next part of a snapshot of this host's open sessions as one OPEN section. Lingering
 * sessions are omitted, and so are those outside the digest buckets of `bitmap`, unless that is
 * NULL. Start with *cursor = 0. The cursor becomes XG_SLOT_END after the last session.
 *
 * Returns the number of bytes written. A result of 0 does not mean that the snapshot is complete.
 * The result is also 0 after XG_SNAPSHOT_SKIPPED_MAX omitted sessions, or if `capacity` is too
 * small for one record. */
size_t xg_snapshot_encode(struct xg_tables tables, int family, __u16 own_host, const __u8 *bitmap,
			  __u64 *cursor, __u8 *out, size_t capacity);

/* ---- Records from peers ---- */

/* The outcome of applying records. Each record counts in exactly one of the first five fields. A
 * "rival" is a conflict: a session that both the sender and this host have opened. */
struct xg_apply_result {
	__u32 applied;
	__u32 stale;		/* The owner made a later statement, or a CLOSE had no entry. */
	__u32 lost_conflicts;	/* Another host has a newer OPEN for the session. */
	__u32 unknown_service;
	__u32 refused;		/* The table had no free slot. */
	__u32 rivals;		/* The number of events in the `rivals` array. */
	__u32 rivals_dropped;	/* The number of conflicts beyond XG_RIVALS_MAX. */
};

/* One section of records from `sender`, which must be another host. */
struct xg_section {
	__u16 sender;
	__u8 kind;		/* enum xg_section_kind */
	const __u8 *body;
	size_t len;
	/* Maps each service index of the sender to the local slot or to XG_SERVICE_UNKNOWN. The
	 * elements are of type __u16 and may be unaligned. */
	const __u8 *translation;
	size_t translation_count;
};

/*
 * Applies the records of one section, and adds their outcomes to `result`.
 *
 * If a record is an OPEN for a session that this host has also opened, an event is appended to
 * `rivals`, which has space for XG_RIVALS_MAX events. The event is an XG_EVENT_CLAIM if this host's
 * OPEN is the later one, and an XG_EVENT_CLOSE otherwise. The caller must pass these events to
 * xg_batch_absorb().
 *
 * Returns 0 or one of these errors:
 *   -EBADMSG   The body is not a whole number of records. Nothing is applied.
 *   -EINVAL    The kind is unknown, the sender is this host, or the sender's id is invalid.
 */
int xg_apply(struct xg_tables tables, __u16 own_host, const struct xg_section *section,
	     const struct xg_moment *moment, struct xg_apply_result *result,
	     struct xg_event *rivals);

/* Calls xg_apply() for each of several consecutive sections. Here section->body holds the complete
 * sections, including their headers. They all share the sender and the translation table of
 * `section`. If any section is malformed, none is applied. */
int xg_apply_sections(struct xg_tables tables, __u16 own_host, const struct xg_section *section,
		      const struct xg_moment *moment, struct xg_apply_result *result,
		      struct xg_event *rivals);

#endif
