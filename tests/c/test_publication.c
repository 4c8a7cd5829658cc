// SPDX-License-Identifier: BSD-2-Clause
/*
 * Tests that a reader that sees a published word also sees the data that was written before it.
 *
 * ThreadSanitizer reports the data as a race unless a release store and an acquire load pair up,
 * even on a CPU that would never reorder them. The argument names the word.
 */
#undef NDEBUG
#include <assert.h>
#include <pthread.h>
#include <sched.h>
#include <stdio.h>
#include <string.h>

#include "packet/services.h"

#define BUCKETS 8

static const struct xg_service added = {
	.vip_be = { 1, 2, 3, 4 }, .port_be = 80, .protocol = XG_PROTO_TCP, .slot = 7, .flags = 1,
};
static struct xg_service services[BUCKETS];

static void add_service(void)
{
	assert(xg_service_add_live(services, BUCKETS - 1, &added) == 0);
}

static int sees_service(void)
{
	const struct xg_service *found =
		xg_service_find(services, BUCKETS - 1, added.vip_be, added.port_be, added.protocol);

	assert(!found || (found->slot == added.slot && found->flags == added.flags));
	return found != NULL;
}

static struct publication {
	const char *name;
	void (*publish)(void);
	int (*is_seen)(void);
} publications[] = {
	{ "service", add_service, sees_service },
};

static void *read_until_seen(void *argument)
{
	const struct publication *publication = argument;

	while (!publication->is_seen())
		sched_yield();
	return NULL;
}

int main(int argc, char **argv)
{
	assert(argc == 2);
	for (size_t i = 0; i < sizeof(publications) / sizeof(publications[0]); i++) {
		pthread_t reader;

		if (strcmp(argv[1], publications[i].name))
			continue;
		assert(pthread_create(&reader, NULL, read_until_seen, &publications[i]) == 0);
		publications[i].publish();
		assert(pthread_join(reader, NULL) == 0);
		puts("ok");
	}
	return 0;
}
