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

#include "forward/forward.h"
#include "packet/map_layout.h"

#define BUCKETS 8
#define PUBLISHED 5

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

static struct xg_config config;
static struct xg_flood flood;
static uint64_t data;	/* Stands for a template or a claim. */

static int check_data_if(int is_published)
{
	assert(!is_published || data == PUBLISHED);
	return is_published;
}

static void publish_config(void)
{
	const struct xg_config wanted = { .flood_template = PUBLISHED };

	data = PUBLISHED;
	xg_config_publish(&config, &wanted);
}

static int sees_config(void)
{
	const size_t word = offsetof(struct xg_config, flood_template) / sizeof(__u64);

	return check_data_if(__atomic_load_n((__u64 *)&config + word, __ATOMIC_ACQUIRE) != 0);
}

static void publish_heartbeat(void)
{
	data = PUBLISHED;
	xg_config_set_heartbeat(&config, PUBLISHED);
}

static int sees_heartbeat(void)
{
	return check_data_if(__atomic_load_n(&config.heartbeat_ns, __ATOMIC_ACQUIRE) != 0);
}

static void publish_flood(void)
{
	const uint16_t to = PUBLISHED;

	data = PUBLISHED;
	xg_flood_publish(&flood, PUBLISHED, &to, 1);
}

static int sees_group(void)
{
	return check_data_if(xg_flood_load(&flood.group));
}

static int sees_copy(void)
{
	return check_data_if(xg_flood_load(&flood.to[0]));
}

static int sees_copies(void)
{
	return check_data_if(xg_flood_load(&flood.copies));
}

static struct publication {
	const char *name;
	void (*publish)(void);
	int (*is_seen)(void);
} publications[] = {
	{ "service", add_service, sees_service },
	{ "config", publish_config, sees_config },
	{ "heartbeat", publish_heartbeat, sees_heartbeat },
	{ "group", publish_flood, sees_group },
	{ "copy", publish_flood, sees_copy },
	{ "copies", publish_flood, sees_copies },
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
