// SPDX-License-Identifier: BSD-2-Clause
/*
 * Measures how long a cache line takes to move between two CPUs.
 *
 * `core_latency CPU CPU` prints the median one-way time in nanoseconds. Two threads take turns
 * incrementing one counter.
 */
#define _GNU_SOURCE
#include <pthread.h>
#include <sched.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>

#include "measuring.h"

/* The median of many short batches leaves out those in which a thread was preempted. */
#define BATCHES 31
#define ROUND_TRIPS 500

static _Alignas(128) atomic_uint counter;

static void pin_to(const char *cpu)
{
	cpu_set_t set;

	CPU_ZERO(&set);
	CPU_SET(atoi(cpu), &set);
	if (sched_setaffinity(0, sizeof(set), &set)) {
		perror("sched_setaffinity");
		exit(1);
	}
}

/* Increments the counter `times` times, whenever its lowest bit equals `parity`. */
static void take_turns(unsigned int parity, int times)
{
	while (times) {
		unsigned int seen = atomic_load_explicit(&counter, memory_order_relaxed);

		if (seen % 2 == parity) {
			atomic_store_explicit(&counter, seen + 1, memory_order_relaxed);
			times--;
		}
	}
}

static void *reply(void *cpu)
{
	pin_to(cpu);
	take_turns(1, BATCHES * ROUND_TRIPS);
	return NULL;
}

static int ascending(const void *left, const void *right)
{
	const uint64_t *a = left, *b = right;

	return (*a > *b) - (*a < *b);
}

int main(int argc, char **argv)
{
	uint64_t took_ns[BATCHES];
	pthread_t thread;

	if (argc != 3 || atoi(argv[1]) == atoi(argv[2])) {
		fprintf(stderr, "usage: %s CPU OTHER_CPU\n", argv[0]);
		return 2;
	}
	if (pthread_create(&thread, NULL, reply, argv[2]))
		return 1;
	pin_to(argv[1]);
	for (int i = 0; i < BATCHES; i++) {
		uint64_t begin = now_ns();

		take_turns(0, ROUND_TRIPS);
		took_ns[i] = now_ns() - begin;
	}
	pthread_join(thread, NULL);
	qsort(took_ns, BATCHES, sizeof(*took_ns), ascending);
	printf("%.1f\n", took_ns[BATCHES / 2] / (2.0 * ROUND_TRIPS));
	return 0;
}
