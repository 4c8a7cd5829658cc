/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Tests that concurrent readers never miss a session or see a wrong owner while one thread writes.
 *
 * The owner of each session is derived from its key. The table is small and nearly full, so that
 * every insert displaces entries, including the permanent ones, and slots are reused at once.
 */
#undef NDEBUG
#include <assert.h>
#include <errno.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "table/session_idle.h"
#include "table/session_scan.h"
#include "table/session_slots.h"
#include "table/session_table.h"

#define READERS 3
#define STEADY 100u	/* The number of permanent sessions. */
#define CHURN 125u	/* The number of short-lived sessions. All sessions fill 88 % of slots. */
#define CHURN_KEYS 600u
#define HOSTS 50u
#define REPEATS_MAX 64	/* The room for the keys of one search. */

static struct xg_owner_state owners[XG_OWNERS];
static const __u64 hash_key[2] = { 1, 2 };
static struct xg_session_table *table;
static int family;
static int done;
static unsigned long expiries, uses;	/* The rounds that each side has finished. */

static void key_of(__u64 number, __u64 *words)
{
	words[0] = family == 4 ? number : 0x20010db8;
	words[1] = number;
	words[2] = number & 7;	/* IPv6 keys share words, so a torn entry can look valid. */
}

static __u16 owner_for(__u64 number)
{
	return (__u16)(1 + number % HOSTS);
}

static void put(__u64 number)
{
	struct xg_session_claim claim = { .owner = owner_for(number) };
	__u64 words[XG_KEY_WORDS_MAX];

	key_of(number, words);
	assert(xg_session_table_put(table, words, &claim) == 0);
}

static void *read_all(void *argument)
{
	unsigned int seed = *(unsigned int *)argument;
	size_t key_words = family == 4 ? 1 : 3;
	unsigned int isa = XG_BURST_ANY;	/* Cycles through the supported instruction sets. */

	while (!__atomic_load_n(&done, __ATOMIC_RELAXED)) {
		__u64 keys[XG_BURST_MAX * XG_KEY_WORDS_MAX], metas[XG_BURST_MAX];
		__u64 numbers[XG_BURST_MAX];

		for (int i = 0; i < XG_BURST_MAX; i++) {
			__u64 words[XG_KEY_WORDS_MAX];

			numbers[i] = (unsigned int)rand_r(&seed) % (STEADY + CHURN_KEYS);
			key_of(numbers[i], words);
			memcpy(keys + i * key_words, words, key_words * sizeof(*words));
		}
		isa = (isa + 1) % (xg_session_burst_widest() + 1);
		assert(!xg_session_table_find_burst_by(table, isa, keys, XG_BURST_MAX, metas));
		for (int i = 0; i < XG_BURST_MAX; i++) {
			assert(metas[i] || numbers[i] >= STEADY);
			assert(!metas[i] || xg_meta_owner(metas[i]) == owner_for(numbers[i]));
		}
	}
	return NULL;
}

/* Searches for the permanent sessions by their addresses, which no two sessions share. */
static void *search_all(void *unused)
{
	const size_t key_words = table->key_words, key_len = key_words * sizeof(__u64);

	for (__u64 number = 0; !__atomic_load_n(&done, __ATOMIC_RELAXED); number++) {
		__u64 words[XG_KEY_WORDS_MAX], keys[REPEATS_MAX * XG_KEY_WORDS_MAX];
		bool is_found = false;
		__s64 count;

		key_of(number % STEADY, words);
		count = xg_session_table_client_keys(table, words, keys, REPEATS_MAX);
		for (__s64 i = 0; i < count && i < REPEATS_MAX; i++)
			is_found |= !memcmp(keys + i * key_words, words, key_len);
		assert(is_found || count == -EAGAIN || count > REPEATS_MAX);
	}
	return unused;
}

static void churn(unsigned long rounds)
{
	__u64 ring[CHURN], words[XG_KEY_WORDS_MAX];
	char present[CHURN_KEYS] = { 0 };
	unsigned int seed = 7;

	for (unsigned int i = 0; i < CHURN; i++) {
		ring[i] = STEADY + i;
		present[i] = 1;
		put(ring[i]);
	}
	for (unsigned long i = 0; i < rounds; i++) {
		__u64 *place = &ring[i % CHURN];
		__u64 next = (unsigned int)rand_r(&seed) % CHURN_KEYS;

		while (present[next])
			next = (next + 1) % CHURN_KEYS;
		key_of(*place, words);
		assert(xg_session_table_remove(table, words) == 1);
		present[*place - STEADY] = 0;
		*place = STEADY + next;
		present[next] = 1;
		put(*place);
	}
}

static void run(unsigned long rounds)
{
	pthread_t readers[READERS], searcher;
	unsigned int seeds[READERS];

	assert(xg_session_table_create(&table, family, 64, NULL, 0, owners, hash_key) == 0);
	for (unsigned int i = 0; i < STEADY; i++)
		put(i);
	done = 0;
	for (unsigned int i = 0; i < READERS; i++) {
		seeds[i] = i + 1;
		assert(pthread_create(&readers[i], NULL, read_all, &seeds[i]) == 0);
	}
	assert(pthread_create(&searcher, NULL, search_all, NULL) == 0);
	churn(rounds);
	__atomic_store_n(&done, 1, __ATOMIC_RELAXED);
	for (unsigned int i = 0; i < READERS; i++)
		pthread_join(readers[i], NULL);
	pthread_join(searcher, NULL);
	assert(xg_session_table_moves(table) > rounds / 10);
	xg_session_table_destroy(table);
}

/* Uses session 0 exactly once after each expiry. */
static void *use_once_per_round(void *rounds)
{
	__u64 key = 0, meta;

	for (unsigned long round = 1; round <= *(unsigned long *)rounds; round++) {
		while (__atomic_load_n(&expiries, __ATOMIC_ACQUIRE) < round)
			usleep(1);
		xg_session_table_use_burst(table, &key, 1, &meta);
		assert(meta);
		__atomic_store_n(&uses, round, __ATOMIC_RELEASE);
	}
	return NULL;
}

/* The overflow count shares a word with the IDLE bit, and neither side may lose an update. */
static void mark_beside_the_overflow_count(unsigned long rounds)
{
	pthread_t reader;
	__u32 bucket;

	family = 4;
	assert(xg_session_table_create(&table, family, 2, NULL, 0, owners, hash_key) == 0);
	put(0);
	bucket = xg_hash_bucket1(xg_hash4(hash_key, 0), 2);
	assert(pthread_create(&reader, NULL, use_once_per_round, &rounds) == 0);
	for (unsigned long round = 1; round <= rounds; round++) {
		xg_session_table_remove_idle(table, UINT32_MAX);
		__atomic_store_n(&expiries, round, __ATOMIC_RELEASE);
		while (__atomic_load_n(&uses, __ATOMIC_ACQUIRE) < round) {
			increment_overflow(table, bucket);
			assert(has_overflow(table, bucket));
			decrement_overflow(table, bucket);
			assert(!has_overflow(table, bucket));
		}
	}
	pthread_join(reader, NULL);
	xg_session_table_destroy(table);
}

int main(int argc, char **argv)
{
	unsigned long rounds = argc > 1 ? strtoul(argv[1], NULL, 10) : 20000;

	for (unsigned int host = 1; host <= HOSTS; host++)
		owners[host].flags = XG_OWNER_ACTIVE;
	for (family = 4; family <= 6; family += 2)
		run(rounds);
	mark_beside_the_overflow_count(rounds / 200);
	puts("ok");
	return 0;
}
