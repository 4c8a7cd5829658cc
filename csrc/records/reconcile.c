// SPDX-License-Identifier: BSD-2-Clause
/*
 * Compares the kernel's sockets with the sessions that this host has announced.
 */
#include "records/reconcile.h"

#include <string.h>

#include "records/record_codec.h"

/* A walk over the valid entries of one owner in both tables. */
struct walk {
	const struct xg_tables *tables;
	uint16_t owner;
	struct xg_session_id session;	/* The current entry, without its hash. */
	struct xg_session_cold cold;
	__u64 meta;
	__u64 cursor;
};

static struct walk begin_walk(const struct xg_tables *tables, uint16_t owner)
{
	return (struct walk){ .tables = tables, .owner = owner, .session.family = 4 };
}

static struct xg_session_table *table_of(const struct walk *walk)
{
	return xg_table_of(walk->tables, walk->session.family);
}

/* Advances to the next entry. Returns false after the last one. */
static bool next_entry(struct walk *walk)
{
	while (!xg_session_table_next_of_owner(table_of(walk), &walk->cursor, UINT64_MAX,
					       walk->owner, walk->session.key, &walk->meta,
					       &walk->cold)) {
		if (walk->session.family == 6)
			return false;
		walk->session.family = 6;
		walk->cursor = 0;
	}
	return true;
}

static bool is_open(const struct walk *walk)
{
	return !(xg_meta_flags(walk->meta) & XG_META_LINGER);
}

static void set_mark(const struct walk *walk, bool is_marked)
{
	xg_session_table_mark_at(table_of(walk), (__u32)(walk->cursor - 1), is_marked);
}

static struct xg_event close_event(const struct xg_session_id *session, uint64_t now_ns)
{
	struct xg_event event;

	memset(&event, 0, sizeof(event));
	event.kind = XG_EVENT_CLOSE;
	event.family = (uint8_t)session->family;
	event.at_ns = now_ns;
	if (session->family == 4) {
		struct xg_key4 key4;

		memcpy(&key4, session->key, sizeof(key4));
		memcpy(event.address, &key4.address_be, sizeof(key4.address_be));
		event.port_be = key4.port_be;
		event.slot = key4.slot;
	} else {
		struct xg_key6 key6;

		memcpy(&key6, session->key, sizeof(key6));
		memcpy(event.address, key6.address, sizeof(key6.address));
		event.port_be = key6.port_be;
		event.slot = key6.slot;
	}
	return event;
}

static bool is_listed(const struct xg_session_id *session, const uint8_t *by_slot, size_t slots)
{
	const uint16_t slot = close_event(session, 0).slot;

	return slot < slots && by_slot[slot];
}

void xg_reconcile_begin(const struct xg_tables *tables, uint16_t own_host,
			const uint8_t *is_skipped, size_t slots)
{
	for (struct walk walk = begin_walk(tables, own_host); next_entry(&walk);)
		if (is_open(&walk))
			set_mark(&walk, !is_listed(&walk.session, is_skipped, slots));
}

size_t xg_reconcile_sockets(const struct xg_tables *tables, uint16_t own_host,
			    const struct xg_event *sockets, size_t count, struct xg_event *out)
{
	struct xg_session_table *table;
	struct xg_session_id session;
	size_t found = 0;

	for (size_t i = 0; i < count; i++) {
		xg_session_key(session.key, &sockets[i]);
		session.family = sockets[i].family;
		xg_session_prepare(tables, &session);
		table = xg_table_of(tables, session.family);
		if (xg_announced_state(tables, &session, own_host) != XG_STATE_OPEN) {
			out[found++] = sockets[i];
			continue;
		}
		xg_session_table_mark_at(
			table, xg_session_table_locate(table, session.key, session.hash), false);
	}
	return found;
}

size_t xg_reconcile_stale(const struct xg_tables *tables, uint16_t own_host, struct xg_event *out,
			  size_t limit, uint64_t now_ns)
{
	size_t found = 0;

	for (struct walk walk = begin_walk(tables, own_host); found < limit && next_entry(&walk);) {
		if (!is_open(&walk) || !walk.cold.changed_at_ms)
			continue;
		set_mark(&walk, false);
		out[found++] = close_event(&walk.session, now_ns);
	}
	return found;
}

size_t xg_close_services(const struct xg_tables *tables, uint16_t own_host,
			 const uint8_t *is_removed, size_t slots, struct xg_event *out,
			 size_t limit, uint64_t now_ns)
{
	size_t found = 0;

	for (struct walk walk = begin_walk(tables, own_host); found < limit && next_entry(&walk);)
		if (is_listed(&walk.session, is_removed, slots))
			out[found++] = close_event(&walk.session, now_ns);
	return found;
}

size_t xg_drop_services(const struct xg_tables *tables, uint16_t own_host,
			const uint8_t *is_removed, size_t slots, int family, __u64 *cursor)
{
	struct xg_statement closed = { .session.family = family, .kind = XG_STATE_CLOSED };
	struct xg_session_table *table = xg_table_of(tables, family);
	const __u64 end = *cursor + XG_SCAN_SLOTS;
	size_t dropped = 0;
	__u64 meta;

	while (dropped < XG_DROPS_PER_STEP &&
	       xg_session_table_next_of_owner(table, cursor, end - *cursor, XG_OWNER_ANY,
					      closed.session.key, &meta, NULL)) {
		closed.owner = xg_meta_owner(meta);
		if (closed.owner == own_host || !is_listed(&closed.session, is_removed, slots))
			continue;
		xg_session_prepare(tables, &closed.session);
		xg_merge(tables, &closed, true);	/* This updates the owner's digest. */
		xg_session_table_remove(table, closed.session.key);
		dropped++;
	}
	return dropped;
}
