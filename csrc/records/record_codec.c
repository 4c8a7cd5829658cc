/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Applies this host's session events to the table, and encodes them as ownership records.
 */
#include "records/record_codec.h"
#include "table/session_write_fast.h"

#include <errno.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>

/* ---- Session keys ---- */

void xg_session_key(__u64 key[XG_KEY_WORDS_MAX], const struct xg_event *event)
{
	struct xg_key4 key4 = { .port_be = event->port_be, .slot = event->slot };
	struct xg_key6 key6 = { .port_be = event->port_be, .slot = event->slot };

	memset(key, 0, XG_KEY_WORDS_MAX * sizeof(*key));
	if (event->family == 4) {
		memcpy(&key4.address_be, event->address, sizeof(key4.address_be));
		memcpy(key, &key4, sizeof(key4));
	} else {
		memcpy(key6.address, event->address, sizeof(key6.address));
		memcpy(key, &key6, sizeof(key6));
	}
}

void xg_session_prepare(const struct xg_tables *tables, struct xg_session_id *session)
{
	const struct xg_session_table *table = xg_table_of(tables, session->family);

	session->hash = xg_session_table_hash(table, session->key);
	xg_session_table_prefetch(table, session->hash);
}

/* ---- The pending batch ---- */

enum end_kind { END_NONE, END_CLOSE, END_LINGER };

/* The changes of one session that have yet to be announced. If a session ended and a new session
 * reused its key, the CLOSE or LINGER is announced first and the new OPEN second. */
struct pending {
	struct xg_session_id session;
	__u16 next;	/* The next item in the hash chain, or NO_ITEM. */
	__u8 end_kind;	/* The enum end_kind to announce. */
	__u8 open;
	/* Set if an earlier batch may have announced the session to the peers as open. */
	__u8 peers_have_it;
	__u8 is_deferred;	/* The OPEN has not been merged into the tables yet. */
};

#define NO_ITEM 0xffff
/* The number of hash chains in a batch. It is twice XG_BATCH_MAX, which keeps the chains short. */
#define XG_BATCH_CHAINS 512

struct xg_batch {
	unsigned int count;
	__u16 chains[XG_BATCH_CHAINS];	/* The first item of each hash chain, or NO_ITEM. */
	struct pending items[XG_BATCH_MAX];
	struct xg_batch_counts counts;
};

static void clear_chains(struct xg_batch *batch)
{
	/* Filling with 0xff sets every element to NO_ITEM. */
	memset(batch->chains, 0xff, sizeof(batch->chains));
}

int xg_batch_create(struct xg_batch **batch)
{
	*batch = calloc(1, sizeof(**batch));
	if (!*batch)
		return -ENOMEM;
	clear_chains(*batch);
	return 0;
}

void xg_batch_destroy(struct xg_batch *batch)
{
	free(batch);
}

unsigned int xg_batch_pending(const struct xg_batch *batch)
{
	return batch->count;
}

struct xg_batch_counts xg_batch_counts(const struct xg_batch *batch)
{
	return batch->counts;
}

static __u16 *chain_of(struct xg_batch *batch, const struct xg_session_id *session)
{
	return &batch->chains[session->hash % XG_BATCH_CHAINS];
}

static struct pending *batch_find(struct xg_batch *batch, const struct xg_session_id *session)
{
	for (__u16 i = *chain_of(batch, session); i != NO_ITEM; i = batch->items[i].next) {
		const struct xg_session_id *other = &batch->items[i].session;

		if (other->family == session->family &&
		    !memcmp(other->key, session->key, sizeof(session->key)))
			return &batch->items[i];
	}
	return NULL;
}

static void link_item(struct xg_batch *batch, struct pending *item)
{
	__u16 *chain = chain_of(batch, &item->session);

	item->next = *chain;
	*chain = (__u16)(item - batch->items);
}

static void unlink_item(struct xg_batch *batch, const struct pending *item)
{
	__u16 *link = chain_of(batch, &item->session);

	while (*link != item - batch->items)
		link = &batch->items[*link].next;
	*link = item->next;
}

static struct pending *batch_add(struct xg_batch *batch, const struct xg_session_id *session)
{
	struct pending *item = &batch->items[batch->count++];

	memset(item, 0, sizeof(*item));
	item->session = *session;
	link_item(batch, item);
	return item;
}

static void batch_drop(struct xg_batch *batch, struct pending *item)
{
	struct pending *last = &batch->items[batch->count - 1];

	unlink_item(batch, item);
	if (item != last) {
		unlink_item(batch, last);
		*item = *last;
		link_item(batch, item);
	}
	batch->count--;
}

/* ---- Applying local events to the table and the batch ---- */

struct absorber {
	struct xg_batch *batch;
	const struct xg_tables *tables;
	__u16 own_host;
	const struct xg_moment *moment;
	const struct xg_session_id *session;
	struct pending *item;	/* The batch item of `session`, or NULL. */
};

static struct xg_merge_result merge_own(const struct absorber *a, __u8 kind, __u64 clock)
{
	struct xg_statement statement = {
		.session = *a->session,
		.owner = a->own_host,
		.kind = kind,
		.clock = clock,
		.position = a->moment->position,
		.now_ms = a->moment->now_ms,
	};

	return xg_merge(a->tables, &statement, true);
}

static void merge_open(const struct absorber *a)
{
	struct xg_merge_result merged = merge_own(a, XG_STATE_OPEN, a->moment->clock);
	bool refused = merged.outcome == XG_MERGE_TABLE_FULL;

	a->batch->counts.refused += refused;
	/* Normally, a close cancels a pending OPEN, and neither is announced. That is wrong if an
	 * earlier batch has announced the session, because the peers would keep it open. A full
	 * table has no record of earlier announcements, so the session is then assumed to have
	 * been announced. */
	if (!a->item->open && (merged.announced == XG_STATE_OPEN || refused) &&
	    a->item->end_kind == END_NONE)
		a->item->peers_have_it = 1;
	a->item->open = 1;
}

static void absorb_open(struct absorber *a, __u8 kind)
{
	__u8 announced;

	if (a->item && a->item->is_deferred)
		return;
	announced = xg_announced_state(a->tables, a->session, a->own_host);
	/* Ignore a CLAIM for a lingering session. The CLAIM can stem from the session's TIME_WAIT
	 * socket, which the socket look-up also finds. The kernel reports no further close for that
	 * socket, so if the CLAIM reopened the session, it would stay open. */
	if (kind == XG_EVENT_CLAIM && announced == XG_STATE_LINGER) {
		a->batch->counts.ignored++;
		return;
	}
	if (!a->item) {
		a->item = batch_add(a->batch, a->session);
		a->item->is_deferred = kind == XG_EVENT_OPEN && announced != XG_STATE_OPEN;
	}
	if (!a->item->is_deferred)
		merge_open(a);
}

/* Merges the deferred OPENs into the tables. OPENs are deferred to the end of xg_batch_absorb(), so
 * that a session that opens and closes within one call needs no table update. */
static void merge_deferred(struct absorber *a)
{
	for (unsigned int i = 0; i < a->batch->count; i++) {
		a->item = &a->batch->items[i];
		if (!a->item->is_deferred)
			continue;
		a->item->is_deferred = 0;
		a->session = &a->item->session;
		merge_open(a);
	}
}

static void absorb_end(struct absorber *a, __u8 kind)
{
	__u8 end_kind = kind == XG_EVENT_CLOSE ? END_CLOSE : END_LINGER;
	bool is_unannounced =
		a->item && (a->item->is_deferred || (a->item->open && !a->item->peers_have_it &&
						     a->item->end_kind == END_NONE));

	if (is_unannounced) {
		/* No peer has seen the session as open, so it need not linger here either. */
		if (!a->item->is_deferred)
			merge_own(a, XG_STATE_CLOSED, 0);
		a->batch->counts.cancelled++;
		batch_drop(a->batch, a->item);
		return;
	}
	if (kind == XG_EVENT_CLOSE)
		merge_own(a, XG_STATE_CLOSED, 0);
	else if (xg_announced_state(a->tables, a->session, a->own_host))
		merge_own(a, XG_STATE_LINGER, 0);
	if (!a->item)
		a->item = batch_add(a->batch, a->session);
	/* A pending CLOSE overrides a LINGER, unless the session reopened in between. */
	if (a->item->open || a->item->end_kind != END_CLOSE)
		a->item->end_kind = end_kind;
	a->item->open = 0;
}

static bool is_ownership(const struct xg_event *event)
{
	return event->kind >= XG_EVENT_OPEN && event->kind <= XG_EVENT_CLAIM &&
	       (event->family == 4 || event->family == 6);
}

/* Copies an event, and prefetches the first table bucket of its session. */
static void read_event(const struct xg_tables *tables, const __u8 *bytes, struct xg_event *event,
		       struct xg_session_id *session)
{
	memcpy(event, bytes, sizeof(*event));
	if (!is_ownership(event))
		return;
	xg_session_key(session->key, event);
	session->family = event->family;
	xg_session_prepare(tables, session);
}

/* Prefetches the session's digest bucket and, if it will be needed, its second table bucket. This
 * function reads the first table bucket, so call it once that bucket is in the cache. */
static void prepare_rest(const struct absorber *a, const struct xg_event *event,
			 const struct xg_session_id *session)
{
	xg_session_table_prefetch_rest(
		xg_table_of(a->tables, session->family), &session->hash, 1,
		event->kind == XG_EVENT_OPEN || event->kind == XG_EVENT_CLAIM);
	(void)xg_digest_weight(a->tables->digests, a->own_host, session->key, session->family);
}

static bool absorb_one(struct absorber *a, const struct xg_event *event)
{
	if (!is_ownership(event)) {
		a->batch->counts.ignored++;
		return true;
	}
	a->item = batch_find(a->batch, a->session);
	if (!a->item && a->batch->count == XG_BATCH_MAX)
		return false;
	if (event->kind == XG_EVENT_OPEN || event->kind == XG_EVENT_CLAIM)
		absorb_open(a, event->kind);
	else
		absorb_end(a, event->kind);
	return true;
}

size_t xg_batch_absorb(struct xg_batch *batch, struct xg_tables tables, __u16 own_host,
		       const void *events, size_t count, const struct xg_moment *moment)
{
	struct absorber a = {
		.batch = batch, .tables = &tables, .own_host = own_host, .moment = moment,
	};
	struct xg_session_id sessions[XG_PREFETCH_DISTANCE];
	struct xg_event read[XG_PREFETCH_DISTANCE];

	for (size_t i = 0; i < count + XG_PREFETCH_DISTANCE; i++) {
		size_t done = i - XG_PREFETCH_DISTANCE, second = i - XG_PREFETCH_SECOND;

		if (i >= XG_PREFETCH_DISTANCE) {
			a.session = &sessions[done % XG_PREFETCH_DISTANCE];
			if (!absorb_one(&a, &read[done % XG_PREFETCH_DISTANCE])) {
				count = done;
				break;
			}
		}
		if (second < count && is_ownership(&read[second % XG_PREFETCH_DISTANCE]))
			prepare_rest(&a, &read[second % XG_PREFETCH_DISTANCE],
				     &sessions[second % XG_PREFETCH_DISTANCE]);
		if (i < count)
			read_event(&tables, (const __u8 *)events + i * sizeof(*read),
				   &read[i % XG_PREFETCH_DISTANCE],
				   &sessions[i % XG_PREFETCH_DISTANCE]);
	}
	merge_deferred(&a);
	return count;
}

/* ---- Encoding ---- */

static const struct plan {
	__u8 kind;
	__u8 family;
	/* The enum end_kind of the section's records, or END_NONE for a section of OPENs. */
	__u8 end_kind;
} plans[] = {
	{ XG_SECTION_CLOSE4, 4, END_CLOSE },
	{ XG_SECTION_LINGER4, 4, END_LINGER },
	{ XG_SECTION_CLOSE6, 6, END_CLOSE },
	{ XG_SECTION_LINGER6, 6, END_LINGER },
	{ XG_SECTION_OPEN4, 4, END_NONE },
	{ XG_SECTION_OPEN6, 6, END_NONE },
};

/* Returns whether the item belongs in this section. If an earlier session with the same key has
 * ended, its CLOSE or LINGER must be encoded first. If that record did not fit in the buffer, the
 * OPEN is held back too. */
static bool is_due(const struct pending *item, const struct plan *plan)
{
	if (item->session.family != plan->family || item->end_kind != plan->end_kind)
		return false;
	return plan->end_kind != END_NONE || item->open;
}

static void mark_encoded(struct pending *item, const struct plan *plan)
{
	if (plan->end_kind == END_NONE)
		item->open = 0;
	/* `peers_have_it` matters only while an OPEN is pending with no close before it, so it can
	 * be cleared now. The record just encoded is either that OPEN, or a close after which the
	 * peers no longer have the session open. */
	item->peers_have_it = 0;
	item->end_kind = END_NONE;
}

static bool is_encoded(const struct pending *item)
{
	return item->end_kind == END_NONE && !item->open;
}

static size_t encode_section(struct xg_batch *batch, const struct plan *plan, __u8 *out,
			     size_t capacity)
{
	size_t fit = xg_records_that_fit(plan->family, capacity);
	size_t len = 0;

	for (unsigned int i = 0; i < batch->count && fit > 0; i++) {
		struct pending *item = &batch->items[i];

		if (!is_due(item, plan))
			continue;
		xg_record_write(out + XG_SECTION_HEADER_LEN + len, item->session.key, plan->family);
		len += xg_record_len(plan->family);
		fit--;
		mark_encoded(item, plan);
	}
	if (len == 0)
		return 0;
	xg_section_header_write(out, plan->kind, len);
	return XG_SECTION_HEADER_LEN + len;
}

size_t xg_batch_encode(struct xg_batch *batch, __u8 *out, size_t capacity)
{
	unsigned int kept = 0;
	size_t len = 0;

	for (size_t i = 0; i < sizeof(plans) / sizeof(plans[0]); i++)
		len += encode_section(batch, &plans[i], out + len, capacity - len);
	for (unsigned int i = 0; i < batch->count; i++)
		if (!is_encoded(&batch->items[i]))
			batch->items[kept++] = batch->items[i];
	batch->count = kept;
	clear_chains(batch);
	for (unsigned int i = 0; i < kept; i++)
		link_item(batch, &batch->items[i]);
	return len;
}

/* ---- Snapshots ---- */

size_t xg_snapshot_encode(struct xg_tables tables, int family, __u16 own_host, const __u8 *bitmap,
			  __u64 *cursor, __u8 *out, size_t capacity)
{
	const struct xg_session_table *table = xg_table_of(&tables, family);
	size_t fit = xg_records_that_fit(family, capacity);
	struct xg_session_id session = { .family = family };
	size_t len = 0, skipped = 0;
	__u64 meta;

	while (fit > 0 && skipped < XG_SNAPSHOT_SKIPPED_MAX &&
	       xg_session_table_walk(table, cursor, own_host, session.key, &meta)) {
		if ((xg_meta_flags(meta) & XG_META_LINGER) ||
		    (bitmap && !xg_is_in_buckets(&tables, &session, meta, bitmap))) {
			skipped++;
			continue;
		}
		xg_record_write(out + XG_SECTION_HEADER_LEN + len, session.key, family);
		len += xg_record_len(family);
		fit--;
	}
	if (len == 0)
		return 0;
	xg_section_header_write(out, family == 4 ? XG_SECTION_OPEN4 : XG_SECTION_OPEN6, len);
	return XG_SECTION_HEADER_LEN + len;
}
