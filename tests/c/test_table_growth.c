// SPDX-License-Identifier: BSD-2-Clause
/*
 * Tests that a session table keeps every entry while it grows and is changed at random.
 */
#undef NDEBUG
#include <assert.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#include "table/session_growth.h"
#include "table/session_slots.h"
#include "table/session_write_fast.h"

#define BUCKETS 64
#define KEYS 300	/* The table has 256 slots, so it displaces, evicts and refuses entries. */
#define ROUNDS 300

static struct xg_owner_state owners[XG_OWNERS];
static const __u64 hash_key[2] = { 3, 4 };

static struct xg_session_table *make(int family)
{
	struct xg_session_table *t;

	assert(xg_session_table_create(&t, family, BUCKETS, NULL, 0, owners, hash_key) == 0);
	return t;
}

/* Applies one random change, by any of the writer's paths. */
static void change(struct xg_session_table *t)
{
	const __u64 key[XG_KEY_WORDS_MAX] = { (__u64)rand() % KEYS };
	const __u64 hash = xg_session_table_hash(t, key);
	static __u32 position;
	struct xg_session_claim claim = { .owner = 1 + rand() % 2, .position = ++position };
	const int kind = rand() % 16;

	claim.now_ms = position;
	claim.flags = kind < 2 ? XG_META_LINGER : 0;
	if (kind == 2)
		xg_session_table_remove(t, key);
	else if (kind == 3)
		xg_session_table_sweep(t, (__u32)rand() % BUCKETS, 1, position, 50, 0);
	else if (!(kind < 2 ? xg_session_table_end : xg_session_table_open)(t, key, hash, &claim))
		xg_session_table_put(t, key, &claim);
}

/* Asserts that both tables have the same open sessions, and that `larger` has no other entry. */
static void assert_same(const struct xg_session_table *t, const struct xg_session_table *larger)
{
	__u64 open = 0;

	for (__u64 key[XG_KEY_WORDS_MAX] = { 0 }; key[0] < KEYS; key[0]++) {
		struct xg_session_cold cold = { 0 }, copied_cold = { 0 };
		__u64 meta = 0, copied = 0;

		xg_session_table_get(t, key, &meta, &cold);
		xg_session_table_get(larger, key, &copied, &copied_cold);
		if (is_evictable(meta) && !copied)
			continue;
		assert(meta == copied && !memcmp(&cold, &copied_cold, sizeof(cold)));
		open += meta && !is_evictable(meta);
	}
	assert(xg_session_table_sessions(t) == open && xg_session_table_sessions(larger) == open);
}

static void test_growth_keeps_all_entries(int family)
{
	struct xg_session_table *t = make(family), *old = t, *larger;
	__u64 late, current;

	for (int i = 0; i < 2 * KEYS; i++)
		change(t);
	assert(xg_session_table_begin_growth(t, 2 * BUCKETS, NULL, 0) == 0);
	do
		for (int i = 0; i < 10; i++)
			change(t);
	while (!xg_session_table_continue_growth(t, 7));
	for (int i = 0; i < KEYS; i++)
		change(t);
	larger = t->successor;
	assert_same(t, larger);
	assert(xg_session_table_latest(old) == old);
	assert(xg_session_table_finish_growth(&t) == 0 && t == larger);
	assert(xg_session_table_latest(old) == t);
	/* A reader that has not switched yet finds the same entries. */
	for (__u64 key[XG_KEY_WORDS_MAX] = { 0 }; key[0] < KEYS; key[0]++) {
		assert(!xg_session_table_find_burst(old, key, 1, &late));
		assert(!xg_session_table_find_burst(t, key, 1, &current) && late == current);
	}
	xg_session_table_destroy(t);
}

static void test_errors(void)
{
	struct xg_session_table *t = make(4);
	__u64 memory[8];

	assert(xg_session_table_continue_growth(t, 1) == -EINVAL);
	assert(xg_session_table_finish_growth(&t) == -EINVAL);
	assert(xg_session_table_begin_growth(t, BUCKETS + 2, NULL, 0) == -EINVAL);
	assert(xg_session_table_begin_growth(t, 2 * BUCKETS, memory, sizeof(memory)) == -ENOSPC);
	assert(xg_session_table_begin_growth(t, 2 * BUCKETS, NULL, 0) == 0);
	assert(xg_session_table_begin_growth(t, 4 * BUCKETS, NULL, 0) == -EBUSY);
	assert(xg_session_table_finish_growth(&t) == -EINVAL);
	xg_session_table_destroy(t);
}

int main(void)
{
	owners[1].flags = owners[2].flags = XG_OWNER_ACTIVE;
	srand(616716);
	test_errors();
	for (int round = 0; round < ROUNDS; round++)
		test_growth_keeps_all_entries(round % 2 ? 6 : 4);
	puts("ok");
	return 0;
}
