// SPDX-License-Identifier: BSD-2-Clause
/*
 * Forwards strays and does nothing else, so that they can be timed, or their instructions counted.
 *
 * `pipeline_alone HOW ENTRIES BUCKETS FRAME_LEN TEMPLATE [SEED]` forwards one frame of FRAME_LEN
 * bytes for each generated query, and prints the number of frames. Other hosts own all sessions.
 * TEMPLATE is a file that holds a header template of 128 bytes. HOW selects the code that runs:
 *   - "burst": the forwarder alone;
 *   - "turn": the AF_XDP loop;
 *   - "plain": a baseline loop that only sends the frames back;
 *   - "timed": the AF_XDP loop and a loop that only copies the template, in turns. It prints their
 *     nanoseconds for a frame in each round;
 *   - "mixed": the same with 32 services, IPv6 and UDP.
 */
#define _GNU_SOURCE
#include <stdio.h>

#include "packet/header_template.h"
#include "loop_iterations.h"

#define FAMILY 4
#define ROUNDS 31

static struct xg_owner_state owners[XG_OWNERS];

static struct xg_session_table *make_table(uint64_t entries, uint32_t buckets)
{
	static const __u64 hash_key[2] = { 0x243f6a8885a308d3ull, 0x13198a2e03707344ull };
	size_t len = xg_session_table_bytes(FAMILY, buckets);
	/* The agent's table is a BPF array, which is mapped in small pages. */
	void *memory = map_pages(len, MADV_NOHUGEPAGE);
	struct xg_session_table *table;

	if (memory == MAP_FAILED ||
	    xg_session_table_create(&table, FAMILY, buckets, memory, len, owners, hash_key))
		return NULL;
	for (uint64_t i = 0; i < entries; i++) {
		struct xg_session_claim claim = { .owner = (__u16)(1 + i % HOSTS) };
		__u64 ours[XG_KEY_WORDS_MAX];
		char theirs[THEIR_KEY_MAX];

		session_keys(FAMILY, i, ours, theirs);
		if (xg_session_table_put(table, ours, &claim))
			return NULL;
	}
	return table;
}

/* Returns 0, or 1 if a loop has not sent every frame. */
static int time_loops(const struct kernel *fresh, const struct xg_forwarder *forwarder,
		      const void *headers)
{
	const uint64_t count = fresh->queries->count;

	for (int round = 0; round < ROUNDS; round++) {
		struct kernel ours = *fresh, plain = *fresh;

		if (run_our_loop(&ours, forwarder) != count ||
		    run_plain_loop(&plain, headers) != count)
			return 1;
		printf("%f %f\n", (double)ours.loop_ns / count, (double)plain.loop_ns / count);
	}
	return 0;
}

int main(int argc, char **argv)
{
	static struct xg_template headers[HOSTS] __attribute__((aligned(64)));
	static struct kernel kernel;
	struct queries queries = { 0 };
	struct xg_session_table *table;
	struct pipeline *pipeline;
	uint64_t untimed_ns = 0, entries, forwarded;
	uint32_t frame_len;
	FILE *file;

	if (argc != 6 && argc != 7)
		return 2;
	entries = strtoull(argv[2], NULL, 10);
	frame_len = (uint32_t)atoi(argv[4]);
	file = fopen(argv[5], "rb");
	if (!file || fread(headers, sizeof(*headers), 1, file) != 1)
		return 1;
	activate_hosts(owners);
	table = make_table(entries, (uint32_t)atoi(argv[3]));
	pipeline = table ? pipeline_make(table, owners, headers) : NULL;
	if (!pipeline)
		return 1;
	queries_make(&queries, FAMILY, entries, 100, argv[6] ? strtoull(argv[6], NULL, 10) : 1);
	if (make_kernel(&kernel, &queries, frame_len))
		return 1;
	for (unsigned int i = 1; i < HOSTS; i++)
		headers[i] = headers[0];
	kernel.templates = headers;
	kernel.is_mixed = !strcmp(argv[1], "mixed");
	if (kernel.is_mixed || !strcmp(argv[1], "timed"))
		return time_loops(&kernel, pipeline_forwarder(pipeline), headers);
	if (!strcmp(argv[1], "turn"))
		forwarded = run_our_loop(&kernel, pipeline_forwarder(pipeline));
	else if (!strcmp(argv[1], "plain"))
		forwarded = run_plain_loop(&kernel, NULL);
	else
		forwarded = pipeline_run(pipeline, &queries, frame_len, &untimed_ns);
	printf("%llu\n", (unsigned long long)forwarded);
	return forwarded == queries.count ? 0 : 1;
}
