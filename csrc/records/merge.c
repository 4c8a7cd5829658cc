/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Merges ownership statements into the session table, and removes those that a repair omits.
 */
#include "records/merge.h"

#include <string.h>

#include "records/record_codec.h"

/* A copy of a session's table entry. `slot` stays valid until the next put. */
struct entry_view {
	const struct xg_tables *tables;
	struct xg_session_table *table;
	const struct xg_session_id *session;
	struct xg_session_cold cold;
	__u32 slot;
	__u16 owner;
	__u8 kind;		/* An enum xg_statement_kind, or 0 if there is no entry. */
	bool is_current;	/* Only entries of the owner's current epoch count in its digest. */
};

static struct entry_view load_entry(const struct xg_tables *tables,
				    const struct xg_session_id *session)
{
	struct entry_view v = {
		.tables = tables,
		.table = xg_table_of(tables, session->family),
		.session = session,
		.owner = XG_HOST_UNOWNED,
	};
	__u64 meta;

	v.slot = xg_session_table_locate(v.table, session->key, session->hash);
	if (xg_session_table_get_at(v.table, v.slot, &meta, &v.cold) < 0 ||
	    xg_meta_owner(meta) == XG_HOST_UNOWNED)
		return v;
	v.owner = xg_meta_owner(meta);
	v.kind = xg_meta_flags(meta) & XG_META_LINGER ? XG_STATE_LINGER : XG_STATE_OPEN;
	v.is_current = xg_session_table_is_current(v.table, meta);
	return v;
}

static __u8 announced_by(const struct entry_view *v, __u16 owner)
{
	return v->owner == owner && v->is_current ? v->kind : 0;
}

/* Writes the statement into the session's table entry. */
static int store(const struct entry_view *v, const struct xg_statement *s)
{
	struct xg_session_claim claim = {
		.owner = s->owner,
		.flags = s->kind == XG_STATE_LINGER ? XG_META_LINGER : 0,
		.position = s->position,
		.opened_at = s->clock,
		.now_ms = s->now_ms,
	};

	return xg_session_table_put_at(v->table, v->slot, v->session->key, v->session->hash,
				       &claim);
}

static void update_digest(const struct entry_view *v, __u16 owner, bool open)
{
	xg_digest_update(v->tables->digests, owner, v->session, open);
}

static bool is_earlier(const struct xg_statement *s, const struct entry_view *v)
{
	__s32 ahead = (__s32)(s->position - v->cold.position);

	return ahead < 0 || (ahead == 0 && s->kind < v->kind);
}

/* Returns whether the statement loses against another owner's entry. The first of these rules that
 * applies decides:
 *   1. An open session beats a lingering one.
 *   2. Of two OPENs, the one with the later clock wins.
 *   3. The higher host id wins. */
static bool loses(const struct xg_statement *s, const struct entry_view *v)
{
	if (!v->kind || v->owner == s->owner)
		return false;
	if (v->kind != s->kind)
		return v->kind > s->kind;
	if (s->kind == XG_STATE_OPEN && s->clock != v->cold.opened_at)
		return s->clock < v->cold.opened_at;
	return s->owner < v->owner;
}

static enum xg_outcome merge_close(const struct entry_view *v, __u16 owner)
{
	if (!v->kind || v->owner != owner)
		return XG_MERGE_STALE;
	if (announced_by(v, owner) == XG_STATE_OPEN)
		update_digest(v, owner, false);
	xg_session_table_remove_at(v->table, v->slot, v->session->key, v->session->hash);
	return XG_MERGE_APPLIED;
}

/* Replaces the existing entry, if any, with an OPEN or LINGER, and updates the digests. */
static enum xg_outcome merge_open_or_linger(const struct entry_view *v, struct xg_statement *s)
{
	const __u8 announced = announced_by(v, s->owner);
	const bool was_open = announced == XG_STATE_OPEN;

	/* Keep the entry's clock if it is later than the statement's. Some statements, such as a
	 * LINGER, have no clock and would otherwise reset it to 0. */
	if (announced && v->cold.opened_at > s->clock)
		s->clock = v->cold.opened_at;
	if (store(v, s) < 0)
		return XG_MERGE_TABLE_FULL;
	if (v->owner != s->owner && v->is_current && v->kind == XG_STATE_OPEN)
		update_digest(v, v->owner, false);
	if (was_open != (s->kind == XG_STATE_OPEN))
		update_digest(v, s->owner, !was_open);
	return XG_MERGE_APPLIED;
}

struct xg_merge_result xg_merge(const struct xg_tables *tables,
				const struct xg_statement *statement, bool own)
{
	const struct entry_view v = load_entry(tables, &statement->session);
	struct xg_statement s = *statement;
	struct xg_merge_result merged = {
		.owner = v.owner, .kind = v.kind, .announced = announced_by(&v, s.owner),
	};

	if (merged.announced && !own && is_earlier(&s, &v))
		merged.outcome = XG_MERGE_STALE;
	else if (s.kind == XG_STATE_CLOSED)
		merged.outcome = merge_close(&v, s.owner);
	else if (!(own && s.kind == XG_STATE_OPEN) && loses(&s, &v))
		merged.outcome = XG_MERGE_LOST_CONFLICT;
	else
		merged.outcome = merge_open_or_linger(&v, &s);
	return merged;
}

__u8 xg_announced_state(const struct xg_tables *tables, const struct xg_session_id *session,
			__u16 owner)
{
	const struct entry_view v = load_entry(tables, session);

	return announced_by(&v, owner);
}

/* ---- Repairs ---- */

bool xg_is_in_buckets(const struct xg_tables *tables, const struct xg_session_id *session,
		      __u64 meta, const __u8 *bitmap)
{
	const __u16 owner = xg_meta_owner(meta);
	const __u32 bucket = xg_digest_bucket(tables->digests, owner, session);

	return (bitmap[bucket >> 3] >> (bucket & 7) & 1) &&
	       xg_digest_sums(tables->digests, owner) &&
	       xg_session_table_is_current(xg_table_of(tables, session->family), meta);
}

__u64 xg_prune(const struct xg_tables *tables, int family, struct xg_scan *scan,
	       const struct xg_repair *repairs)
{
	struct xg_session_table *table = xg_table_of(tables, family);
	struct xg_session_id session = { .family = family };
	struct xg_session_cold cold;
	__u64 meta, closed = 0;
	__u32 slot;

	while ((slot = xg_session_table_scan(table, scan, session.key, &meta)) != XG_NO_SLOT) {
		const struct xg_repair *repair = &repairs[xg_meta_owner(meta)];

		if (!xg_is_in_buckets(tables, &session, meta, repair->bitmap) ||
		    xg_session_table_get_at(table, slot, &meta, &cold) < 0 ||
		    (__s32)(cold.position - repair->position) >= 0)
			continue;
		xg_digest_update(tables->digests, xg_meta_owner(meta), &session, false);
		xg_session_table_remove(table, session.key);
		closed++;
	}
	return closed;
}
