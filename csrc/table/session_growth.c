/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Moves a session table into a larger one, in steps, while readers and the writer keep using it.
 */
#include "table/session_growth.h"
#include "table/session_scan.h"
#include "table/session_slots.h"

#include <errno.h>

static int copy_slot(const struct xg_session_table *t, __u32 slot, struct xg_session_table *to)
{
	const __u64 *key = entry_at(t, slot);
	const __u64 hash = hash_of(t, key);

	return xg_session_store(to, xg_session_table_locate(to, key, hash), key, hash,
				meta_at(t, slot) & ~PLACEMENT_BITS, &t->cold[slot]);
}

static void copy_to_successor(struct xg_session_table *t, __u32 slot)
{
	(void)copy_slot(t, slot, t->successor);
}

static void remove_from_successor(struct xg_session_table *t, __u32 slot)
{
	xg_session_table_remove(t->successor, entry_at(t, slot));
}

int xg_session_table_begin_growth(struct xg_session_table *t, __u32 buckets, void *memory,
				  size_t len)
{
	struct xg_session_table *larger;
	int rc;

	if (t->successor)
		return -EBUSY;
	/* A full table then fills at most four fifths of its successor, so no copy is refused. */
	if ((__u64)buckets * 4 < (__u64)t->buckets * 5)
		return -EINVAL;
	rc = xg_session_table_create_like(&larger, t, buckets, memory, len);
	if (rc < 0)
		return rc;
	if (t->index && (rc = xg_session_table_index(larger, (__u16)t->indexed_owner)) < 0) {
		xg_session_table_destroy(larger);
		return rc;
	}
	larger->growths = (__u16)(t->growths + 1);
	t->successor = larger;
	t->copy_cursor = 0;
	t->on_store = copy_to_successor;
	t->on_clear = remove_from_successor;
	return 0;
}

int xg_session_table_continue_growth(struct xg_session_table *t, __u32 slots)
{
	if (!t->successor)
		return -EINVAL;
	for (; slots && t->copy_cursor < slots_of(t); slots--, t->copy_cursor++)
		if (must_keep(t, meta_at(t, t->copy_cursor)))
			copy_to_successor(t, t->copy_cursor);
	return t->copy_cursor == slots_of(t);
}

void xg_session_table_replace(struct xg_session_table **table, struct xg_session_table *new)
{
	struct xg_session_table *old = *table;

	new->predecessor = old;
	/* With the release store, a reader that follows the pointer finds all entries. */
	__atomic_store_n(&old->replaced_by, new, __ATOMIC_RELEASE);
	xg_session_table_release_pages(old);
	*table = new;
}

int xg_session_table_finish_growth(struct xg_session_table **table)
{
	struct xg_session_table *old = *table, *new = old->successor;

	if (!new || old->copy_cursor != slots_of(old))
		return -EINVAL;
	new->refused += old->refused;
	new->evicted += old->evicted;
	old->successor = NULL;
	xg_session_table_replace(table, new);
	return 0;
}

int xg_session_table_copy(const struct xg_session_table *t, __u32 buckets, void *memory, size_t len)
{
	struct xg_session_table *copy = NULL;
	int rc = xg_session_table_create_like(&copy, t, buckets, memory, len);

	/* The hash key is the same, so the first buckets are filled in ascending order. */
	for (__u32 slot = 0; rc == 0 && slot < slots_of(t); slot++)
		if (must_keep(t, meta_at(t, slot)))
			rc = copy_slot(t, slot, copy);
	xg_session_table_destroy(copy);
	return rc;
}

const struct xg_session_table *xg_session_table_latest(const struct xg_session_table *t)
{
	const struct xg_session_table *next;

	while (t && (next = __atomic_load_n(&t->replaced_by, __ATOMIC_ACQUIRE)))
		t = next;
	return t;
}
