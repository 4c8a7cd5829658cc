// SPDX-License-Identifier: BSD-2-Clause
/*
 * Tests which sessions are opened, closed or kept when the tables are reconciled with the sockets.
 *
 * The dump and output arrays are allocated with their exact size, so that
 * AddressSanitizer detects an overrun by one element.
 */
#undef NDEBUG
#include <assert.h>
#include <stdio.h>
#include <stdlib.h>

#include "records/reconcile.h"
#include "records/record_codec.h"

#define OWN 1
#define OTHER 2
#define NOW 123456789ull
#define DUMP_AT 1000ull
#define BUCKETS 256
#define DIGEST_BUCKETS 2
#define SESSIONS_MAX 64
#define ROUNDS 500

static struct xg_owner_state owners[XG_OWNERS];
static const __u64 hash_key[2] = { 0x0706050403020100ull, 0x0f0e0d0c0b0a0908ull };

struct world {
	struct xg_tables tables;
	struct xg_event dump[SESSIONS_MAX];
	size_t sockets;
	struct xg_event out[2 * SESSIONS_MAX];
	int64_t found;
};

static struct world make(void)
{
	struct world w = { 0 };

	owners[OWN] = owners[OTHER] = (struct xg_owner_state){ .flags = XG_OWNER_ACTIVE };
	assert(!xg_session_table_create(&w.tables.v4, 4, BUCKETS, NULL, 0, owners, hash_key));
	assert(!xg_session_table_create(&w.tables.v6, 6, BUCKETS, NULL, 0, owners, hash_key));
	assert(!xg_digests_create(&w.tables.digests, DIGEST_BUCKETS));
	return w;
}

static void destroy(struct world *w)
{
	xg_session_table_destroy(w->tables.v4);
	xg_session_table_destroy(w->tables.v6);
	xg_digests_destroy(w->tables.digests);
}

/* Returns a socket. The same number gives both families the same address bytes, port and slot. */
static struct xg_event socket_of(int family, uint32_t number)
{
	struct xg_event event = { .kind = XG_EVENT_OPEN, .family = (uint8_t)family };

	event.slot = (uint16_t)(number % 3);
	event.port_be = (uint16_t)(40000 + number / 3);
	event.address[0] = 10;
	event.address[3] = (uint8_t)number;
	if (family == 6)
		event.address[15] = (uint8_t)(number >> 8);
	event.at_ns = DUMP_AT;
	return event;
}

static void add_socket(struct world *w, int family, uint32_t number)
{
	w->dump[w->sockets++] = socket_of(family, number);
}

static void add_entry(struct world *w, int family, uint32_t number, uint16_t owner, uint8_t flags)
{
	struct xg_session_claim claim = { .owner = owner, .flags = flags };
	struct xg_event event = socket_of(family, number);
	__u64 words[XG_KEY_WORDS_MAX] = { 0 };
	uint8_t *key = (uint8_t *)words;
	size_t address_len = family == 4 ? 4 : 16;

	memcpy(key, event.address, address_len);
	memcpy(key + address_len, &event.port_be, 2);
	memcpy(key + address_len + 2, &event.slot, 2);
	assert(!xg_session_table_put(xg_table_of(&w->tables, family), words, &claim));
}

/* Runs all steps, and asks for at most `limit` closes at a time. */
static int64_t reconcile_into(struct world *w, size_t limit)
{
	struct xg_event *dump = malloc(w->sockets * sizeof(*dump));
	struct xg_event *opens = malloc(w->sockets * sizeof(*opens));
	struct xg_event *closes = malloc(limit * sizeof(*closes));
	size_t found;

	memcpy(dump, w->dump, w->sockets * sizeof(*dump));
	xg_reconcile_begin(&w->tables, OWN, NULL, 0);
	w->found = (int64_t)xg_reconcile_sockets(&w->tables, OWN, dump, w->sockets, opens);
	memcpy(w->out, opens, (size_t)w->found * sizeof(*opens));
	while ((found = xg_reconcile_stale(&w->tables, OWN, closes, limit, NOW))) {
		memcpy(w->out + w->found, closes, found * sizeof(*closes));
		w->found += (int64_t)found;
	}
	free(dump);
	free(opens);
	free(closes);
	return w->found;
}

static int64_t reconcile(struct world *w)
{
	return reconcile_into(w, 2 * SESSIONS_MAX);
}

/* Returns how often exactly this event appears in the output. */
static int times_out(const struct world *w, uint8_t kind, int family, uint32_t number)
{
	struct xg_event event = socket_of(family, number);
	int times = 0;

	event.kind = kind;
	event.at_ns = kind == XG_EVENT_OPEN ? DUMP_AT : NOW;
	for (int64_t i = 0; i < w->found; i++)
		times += memcmp(&w->out[i], &event, sizeof(event)) == 0;
	return times;
}

static void test_without_any_socket_own_entries_are_closed(void)
{
	struct world w = make();

	assert(reconcile(&w) == 0);
	add_entry(&w, 4, 1, OWN, 0);
	add_entry(&w, 6, 1, OWN, 0);
	assert(reconcile(&w) == 2);
	destroy(&w);
}

static void test_void_own_entries_are_neither_believed_nor_closed(int family)
{
	struct world w = make();

	add_entry(&w, family, 1, OWN, 0);
	add_entry(&w, family, 2, OWN, 0);
	owners[OWN].epoch++;
	add_socket(&w, family, 2);
	assert(reconcile(&w) == 1 && times_out(&w, XG_EVENT_OPEN, family, 2) == 1);
	destroy(&w);
}

static void test_duplicates_in_the_dump_close_nothing(int family)
{
	struct world w = make();

	add_entry(&w, family, 1, OWN, 0);
	add_entry(&w, family, 3, OWN, 0);
	for (int i = 0; i < 3; i++) {
		add_socket(&w, family, 1);
		add_socket(&w, family, 2);
	}
	assert(reconcile(&w) == 4);
	/* Duplicate OPENs are harmless, because absorbing a session's second OPEN has no effect. */
	assert(times_out(&w, XG_EVENT_OPEN, family, 2) == 3);
	assert(times_out(&w, XG_EVENT_CLOSE, family, 3) == 1);
	destroy(&w);
}

static void test_each_close_is_reported_once_whatever_the_limit(void)
{
	struct world w = make();

	for (uint32_t i = 0; i < 4; i++) {
		add_socket(&w, i % 2 ? 6 : 4, 50 + i);
		add_entry(&w, 4, i, OWN, 0);
		add_entry(&w, 6, i, OWN, 0);
	}
	for (size_t limit = 1; limit < 12; limit++)
		assert(reconcile_into(&w, limit) == 12);
	destroy(&w);
}

/* The random state of one session in the table and in the dump. Each session number is used in both
 * address families. */
struct draw {
	int owner;	/* OWN, OTHER, XG_HOST_UNOWNED, or 0 if the table has no entry. */
	int lingers;
	int has_socket;
};

static void assert_draw(const struct world *w, const struct draw *draw, int family, uint32_t n)
{
	int ours = draw->owner == OWN && !draw->lingers;

	assert(times_out(w, XG_EVENT_OPEN, family, n) == (draw->has_socket && !ours));
	assert(times_out(w, XG_EVENT_CLOSE, family, n) == (ours && !draw->has_socket));
}

/* Asserts that the OPEN events come first, in the order of their sockets. */
static void assert_order(const struct world *w)
{
	size_t socket = 0;
	int64_t i = 0;

	for (; i < w->found && w->out[i].kind == XG_EVENT_OPEN; i++, socket++)
		for (; memcmp(&w->out[i], &w->dump[socket], sizeof(w->out[i])); socket++)
			assert(socket + 1 < w->sockets);
	for (; i < w->found; i++)
		assert(w->out[i].kind == XG_EVENT_CLOSE);
}

static void test_random_tables_and_dumps_give_what_a_plain_look_gives(void)
{
	static const int drawn_owners[] = { 0, OWN, OWN, OTHER, XG_HOST_UNOWNED };
	unsigned int seed = 616716;

	srand(seed);
	for (int round = 0; round < ROUNDS; round++) {
		struct world w = make();
		struct draw draws[SESSIONS_MAX];
		uint32_t sessions = (uint32_t)rand() % (SESSIONS_MAX + 1);
		int64_t expected = 0;

		for (uint32_t i = 0; i < sessions; i++) {
			struct draw d = { drawn_owners[rand() % 5], rand() % 4 == 0, rand() % 2 };
			int family = i % 2 ? 6 : 4;

			draws[i] = d;
			if (d.owner)
				add_entry(&w, family, i / 2 * 7, (uint16_t)d.owner,
					  d.lingers ? XG_META_LINGER : 0);
			if (d.has_socket)
				add_socket(&w, family, i / 2 * 7);
			expected += (d.owner == OWN && !d.lingers) != d.has_socket;
		}
		assert(reconcile(&w) == expected);
		for (uint32_t i = 0; i < sessions; i++)
			assert_draw(&w, &draws[i], i % 2 ? 6 : 4, i / 2 * 7);
		assert_order(&w);
		destroy(&w);
	}
}

int main(void)
{
	test_without_any_socket_own_entries_are_closed();
	for (int family = 4; family <= 6; family += 2) {
		test_void_own_entries_are_neither_believed_nor_closed(family);
		test_duplicates_in_the_dump_close_nothing(family);
	}
	test_each_close_is_reported_once_whatever_the_limit();
	test_random_tables_and_dumps_give_what_a_plain_look_gives();
	puts("ok");
	return 0;
}
