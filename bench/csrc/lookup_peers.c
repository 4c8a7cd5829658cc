// SPDX-License-Identifier: BSD-2-Clause
/*
 * Measures one lookup in our session table, DPDK's rte_hash and libcuckoo, in a single process.
 *
 * The other two tables are optional: WITH_DPDK and WITH_CUCKOO compile them in.
 *
 * `lookup_peers FAMILY ENTRIES BUCKETS ROUNDS SEED huge|small TEMPLATE` fills all tables with the
 * same sessions and runs the same queries on each, at hit rates of 100, 50 and 0 percent. Each
 * round prints one line of JSON with the nanoseconds per lookup of each candidate. The order of
 * the candidates is reversed from round to round.
 *
 * The candidate `floor` is the lower bound: one independent load from a random cache line, in a
 * region as large as our table. `huge` requests 2 MiB pages for all memory, and `small` forces
 * 4 KiB pages. For IPv4 at 100 percent hits, the whole forwarding pipeline is measured as well
 * (lookup_pipeline.h). TEMPLATE is a file that holds a header template of 128 bytes.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>
#include <linux/bpf.h>

#include "packet/header_template.h"
#include "lookup_pipeline.h"
#include "lookup_queries.h"
#include "lookup_tables.h"
#include "measuring.h"
#include "table/session_table.h"

#define CANDIDATES_MAX 10
/* Above this many sessions, libcuckoo is left out, because all tables together would need too much
 * memory. */
#define CUCKOO_MAX 10000000u

struct contest {
	struct queries queries;
	struct xg_session_table *ours;
	void *rte;		/* NULL if DPDK is not installed. */
	void *cuckoo;		/* NULL if libcuckoo is missing or there are too many sessions. */
	const uint64_t *floor;
	uint64_t floor_lines;
	struct pipeline *pipeline;	/* Set for IPv4 only. */
	uint64_t found;		/* The number of hits of the candidate that ran last. */
	uint64_t untimed_ns;	/* The last candidate's setup time, which is not counted. */
};

static struct xg_owner_state owners[XG_OWNERS];

static void fail(const char *what, const char *why)
{
	fprintf(stderr, "lookup_peers: %s: %s\n", what, why);
	exit(1);
}

/* ---- the tables ---- */

static void lookup_ours(struct contest *c, enum xg_burst_isa isa)
{
	const struct queries *q = &c->queries;
	const char *key = q->ours;
	__u64 metas[XG_BURST_MAX];

	for (uint64_t i = 0; i < q->count; i += XG_BURST_MAX) {
		xg_session_table_find_burst_by(c->ours, isa, key, XG_BURST_MAX, metas);
		key += XG_BURST_MAX * q->our_len;
		for (unsigned int j = 0; j < XG_BURST_MAX; j++)
			c->found += metas[j] != 0;
	}
}

static void lookup_widest(struct contest *c)
{
	lookup_ours(c, xg_session_burst_preferred());
}

static void lookup_avx2(struct contest *c)
{
	lookup_ours(c, XG_BURST_AVX2);
}

static void lookup_any(struct contest *c)
{
	lookup_ours(c, XG_BURST_ANY);
}

#ifdef WITH_DPDK
static void lookup_rte(struct contest *c)
{
	c->found = rte_ask(c->rte, c->queries.theirs, c->queries.their_len,
			   c->queries.count);
}
#endif

#ifdef WITH_CUCKOO
static void lookup_cuckoo(struct contest *c)
{
	const struct queries *q = &c->queries;

	for (uint64_t i = 0; i < q->count; i++)
		c->found += (uint64_t)cuckoo_contains(c->cuckoo, q->theirs + i * q->their_len);
}
#endif

static void lookup_floor(struct contest *c)
{
	const struct queries *q = &c->queries;
	uint64_t sum = 0;

	for (uint64_t i = 0; i < q->count; i++)
		sum += c->floor[(q->lines[i] * c->floor_lines >> 32) * 8];
	/* The memory is all zero, so `sum == 1` adds nothing. The comparison only keeps the
	 * compiler from removing the loads. */
	c->found = q->hits + (sum == 1);
}

static void forward_short(struct contest *c)
{
	c->found = pipeline_run(c->pipeline, &c->queries, 64, &c->untimed_ns);
}

static void forward_long(struct contest *c)
{
	c->found = pipeline_run(c->pipeline, &c->queries, 1500, &c->untimed_ns);
}

static void touch_floors(struct contest *c)
{
	pipeline_floors(c->pipeline, &c->queries, c->floor, c->floor_lines, &c->untimed_ns);
	c->found = c->queries.hits;
}

static bool can_forward(const struct contest *c)
{
	return c->pipeline && c->queries.hits == c->queries.count;
}

struct candidate {
	const char *name;
	void (*run)(struct contest *c);
};

static unsigned int list_candidates(const struct contest *c, struct candidate *list)
{
	unsigned int count = 0;

	list[count++] = (struct candidate){ "ours", lookup_widest };
#ifdef WITH_DPDK
	list[count++] = (struct candidate){ "rte_hash", lookup_rte };
#endif
	if (xg_session_burst_widest() > XG_BURST_AVX2)
		list[count++] = (struct candidate){ "ours_avx2", lookup_avx2 };
	list[count++] = (struct candidate){ "ours_any", lookup_any };
#ifdef WITH_CUCKOO
	if (c->cuckoo)
		list[count++] = (struct candidate){ "libcuckoo", lookup_cuckoo };
#endif
	list[count++] = (struct candidate){ "floor", lookup_floor };
	if (can_forward(c)) {
		list[count++] = (struct candidate){ "pipeline", forward_short };
		list[count++] = (struct candidate){ "pipeline_1500", forward_long };
		list[count++] = (struct candidate){ "pipeline_floors", touch_floors };
	}
	return count;
}

/* Runs and prints one round. Odd rounds run the candidates in reverse order, and each pair of
 * rounds starts with a different candidate. */
static void run_round(struct contest *c, const char *what, unsigned int round)
{
	struct candidate list[CANDIDATES_MAX];
	double cost_ns[CANDIDATES_MAX];
	unsigned int count = list_candidates(c, list);

	for (unsigned int k = 0; k < count; k++) {
		unsigned int at = ((round & 1 ? count - 1 - k : k) + round / 2) % count;
		uint64_t begin;

		c->found = c->untimed_ns = 0;
		begin = now_ns();
		list[at].run(c);
		cost_ns[at] = (double)(now_ns() - begin - c->untimed_ns) /
			      (double)c->queries.count;
		if (c->found != c->queries.hits)
			fail(list[at].name, "its answers are wrong");
	}
	printf("{\"hit_percent\": %s, \"round\": %u", what, round);
	for (unsigned int k = 0; k < count; k++)
		printf(", \"%s\": %.3f", list[k].name, cost_ns[k]);
	printf("}\n");
	fflush(stdout);
}

/* ---- memory ---- */

static int pages;	/* The madvise() advice for all memory: MADV_HUGEPAGE or MADV_NOHUGEPAGE. */

static void *map(size_t len)
{
	void *memory = map_pages(len, pages);

	if (memory == MAP_FAILED)
		fail("memory", strerror(errno));
	return memory;
}

/* Maps a BPF array, which has small pages, as an agent's table does. */
static void *map_array(size_t len)
{
	static union bpf_attr attr = {
		.map_type = BPF_MAP_TYPE_ARRAY, .key_size = 4, .value_size = 64,
		.map_flags = BPF_F_MMAPABLE,
	};
	void *memory = MAP_FAILED;
	int fd;

	attr.max_entries = len / attr.value_size;
	if ((fd = syscall(SYS_bpf, BPF_MAP_CREATE, &attr, sizeof(attr))) >= 0)
		memory = mmap(NULL, len, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
	if (memory == MAP_FAILED)
		fail("a BPF array", strerror(errno));
	return memory;
}

/* ---- filling ---- */

static void fill(struct contest *c, int family, uint64_t entries)
{
	for (uint64_t i = 0; i < entries; i++) {
		struct xg_session_claim claim = { .owner = (__u16)(1 + i % HOSTS) };
		__u64 ours[XG_KEY_WORDS_MAX];
		char theirs[THEIR_KEY_MAX];

		session_keys(family, i, ours, theirs);
		if (xg_session_table_put(c->ours, ours, &claim))
			fail("ours", "refuses a session");
#ifdef WITH_DPDK
		if (rte_put(c->rte, theirs, claim.owner))
			fail("rte_hash", "refuses a session");
#endif
#ifdef WITH_CUCKOO
		if (c->cuckoo)
			cuckoo_put(c->cuckoo, theirs, claim.owner);
#endif
	}
}

static void make(struct contest *c, int family, uint64_t entries, uint32_t buckets,
		 const void *headers)
{
	static const __u64 hash_key[2] = { 0x243f6a8885a308d3ull, 0x13198a2e03707344ull };
	size_t len = xg_session_table_bytes(family, buckets);

	activate_hosts(owners);
#ifdef WITH_DPDK
	c->rte = rte_make(family, entries, pages);
	if (!c->rte)
		fail("rte_hash", "cannot be made");
#endif
	if (xg_session_table_create(&c->ours, family, buckets, map_array(len), len, owners,
				    hash_key))
		fail("ours", "cannot be made");
#ifdef WITH_CUCKOO
	c->cuckoo = entries <= CUCKOO_MAX ? cuckoo_make(family, entries) : NULL;
#endif
	c->floor_lines = len / 64;
	c->floor = map(len);
	/* Write to every page, because untouched pages would all map to the kernel's zero page. */
	memset((void *)c->floor, 1, len);
	memset((void *)c->floor, 0, len);
	if (family == 4)
		c->pipeline = pipeline_make(c->ours, owners, headers);
	fill(c, family, entries);
}

static void read_headers(const char *path, void *headers)
{
	FILE *file = fopen(path, "rb");

	if (!file || fread(headers, sizeof(struct xg_template), 1, file) != 1)
		fail(path, "is no template");
	fclose(file);
}

int main(int argc, char **argv)
{
	static const char *const hits[] = { "100", "50", "0" };
	static char headers[sizeof(struct xg_template)] __attribute__((aligned(64)));
	struct contest c = { 0 };
	unsigned int rounds;
	uint64_t entries;
	int family;

	if (argc != 8) {
		fprintf(stderr, "usage: lookup_peers FAMILY ENTRIES BUCKETS ROUNDS SEED huge|small "
				"TEMPLATE\n");
		return 2;
	}
	family = atoi(argv[1]);
	entries = strtoull(argv[2], NULL, 10);
	rounds = (unsigned int)atoi(argv[4]);
	pages = strcmp(argv[6], "small") ? MADV_HUGEPAGE : MADV_NOHUGEPAGE;
	read_headers(argv[7], headers);
	make(&c, family, entries, (uint32_t)atoi(argv[3]), headers);
	for (unsigned int i = 0; i < 3; i++) {
		queries_make(&c.queries, family, entries, (unsigned int)atoi(hits[i]),
			     strtoull(argv[5], NULL, 10));
		for (unsigned int round = 0; round < rounds; round++)
			run_round(&c, hits[i], round);
		queries_free(&c.queries);
	}
	return 0;
}
