// SPDX-License-Identifier: BSD-2-Clause
/*
 * Times our forwarder and the one on rte_hash, without I/O and on the same frames.
 *
 * `forward_peers SESSIONS IPV6_TENTHS SERVICES HIT_PERCENT ROUNDS SEED TEMPLATE` prints a line for
 * each round, with the CPU time for a frame in ns: ours, the peer's, and ours directly after
 * xg_session_table_remove_idle(). It fails unless both forwarders write the same bytes.
 *
 * The frames lie in a ring as large as a socket's, and are rewritten outside the measured time.
 * Both sides' tables have huge pages, as a program's SessionTable has.
 */
#define _GNU_SOURCE
#undef NDEBUG
#include <assert.h>
#include <stdio.h>

#include "forward/forward.h"
#include "forward_traffic.h"
#include "lookup_rte_forward.h"
#include "measuring.h"
#include "table/session_idle.h"

#define RING 4096u
#define CHUNK 2048u
#define HEADROOM 256u
#define FRAMES (1u << 20)	/* One candidate's turn touches all of a large table. */
#define SERVICE_BUCKETS 256

enum candidate { OURS, PEER, EXPIRING, CANDIDATES };

static struct xg_owner_state owners[XG_OWNERS];
static uint16_t indexes[XG_OWNERS];
static struct xg_template templates[HOSTS + 1] __attribute__((aligned(64)));
static struct xg_service services[SERVICE_BUCKETS];
static const struct xg_flood flood = { .group = 0 };
static __u64 counters[XG_COUNTERS];
static struct xg_forwarder forwarder = {
	.owners = owners, .templates = templates, .template_count = HOSTS + 1,
	.template_indexes = indexes, .flood = &flood, .services = services,
	.service_mask = SERVICE_BUCKETS - 1, .counters = counters,
};
static struct xg_session_table *ours[2];
static void *theirs[2];
static struct traffic mix;
static uint32_t queries[FRAMES];
static uint8_t *umem;

/* Each host's template gets its own MAC address, so that a wrong owner changes the bytes. */
static void make_templates(const char *path)
{
	FILE *file = fopen(path, "rb");

	assert(file && fread(templates, sizeof(*templates), 1, file) == 1);
	fclose(file);
	for (uint8_t host = 1; host <= HOSTS; host++) {
		templates[host] = templates[0];
		templates[host].bytes[5] = indexes[host] = host;
	}
}

static void make_family(bool is_ipv6, uint32_t sessions, uint64_t *seed)
{
	const __u64 secret[2] = { next_random(seed), next_random(seed) };
	const uint32_t buckets = 2 * (sessions * 10 / 64 + 8);	/* They become 80 % full. */
	const int family = is_ipv6 ? 6 : 4;

	assert(!xg_session_table_create(&ours[is_ipv6], family, buckets, NULL, 0, owners, secret));
	assert(!sessions || (theirs[is_ipv6] = rte_make(family, sessions, MADV_HUGEPAGE)));
	for (uint32_t i = 0; i < mix.services; i++) {
		const struct xg_service service = nth_service(is_ipv6, i);

		assert(!xg_service_put_both(services, SERVICE_BUCKETS - 1, &service));
	}
}

static void put_session(uint32_t session, uint16_t owner)
{
	const struct xg_session_claim claim = { .owner = owner };
	__u64 key[XG_KEY_WORDS_MAX];
	struct xg_packet packet;
	const uint32_t len = write_frame(&mix, session, umem);

	assert(!xg_parse_frame(umem, umem + len, &packet));
	assert(xg_forward_frame_key(&forwarder, umem, len, key));
	assert(!xg_session_table_put(ours[packet.family == 6], key, &claim));
	assert(!rte_put_packet(theirs, &packet, owner));
}

static uint64_t cpu_ns(void)
{
	struct timespec now;

	clock_gettime(CLOCK_THREAD_CPUTIME_ID, &now);
	return now.tv_sec * 1000000000ull + now.tv_nsec;
}

static uint64_t time_ring(enum candidate candidate, const uint32_t *sessions)
{
	struct xg_frame frames[XG_BURST];
	uint8_t lens[RING];
	uint64_t begin;

	for (uint32_t i = 0; i < RING; i++)
		lens[i] = write_frame(&mix, sessions[i], umem + i * CHUNK + HEADROOM);
	begin = cpu_ns();
	for (uint32_t at = 0; at < RING; at += XG_BURST) {
		for (uint32_t i = 0; i < XG_BURST; i++) {
			frames[i].data = umem + (at + i) * CHUNK + HEADROOM;
			frames[i].len = lens[at + i];
			frames[i].headroom = HEADROOM;
			frames[i].beyond = 0;
		}
		if (candidate == PEER)
			rte_forward(theirs, &forwarder, frames);
		else
			xg_forward_burst(&forwarder, frames, XG_BURST);
	}
	return cpu_ns() - begin;
}

/* The candidates evict each other's tables from the cache, so each turn begins with a warm-up. */
static double time_turn(enum candidate candidate)
{
	uint64_t took = 0;

	for (uint32_t from = FRAMES / 2; from < FRAMES; from += RING)
		time_ring(candidate, &queries[from]);
	for (int v6 = 0; v6 < 2 && candidate == EXPIRING; v6++)
		xg_session_table_remove_idle(ours[v6], UINT32_MAX);
	for (uint32_t from = 0; from < FRAMES; from += RING)
		took += time_ring(candidate, &queries[from]);
	for (int v6 = 0; v6 < 2 && candidate == EXPIRING; v6++)
		xg_session_table_recover(ours[v6]);
	return (double)took / FRAMES;
}

static void assert_same_bytes(void)
{
	static uint8_t expected[RING * CHUNK];

	memset(umem, 0, sizeof(expected));
	time_ring(OURS, queries);
	memcpy(expected, umem, sizeof(expected));
	memset(umem, 0, sizeof(expected));
	time_ring(PEER, queries);
	assert(!memcmp(expected, umem, sizeof(expected)));
}

int main(int argc, char **argv)
{
	uint32_t sessions, hit_percent;
	double ns[CANDIDATES];
	uint64_t seed;

	assert(argc == 8);
	sessions = atoi(argv[1]), hit_percent = atoi(argv[4]);
	mix = (struct traffic){ atoi(argv[2]), atoi(argv[3]) };
	seed = strtoull(argv[6], NULL, 10) * 0x9e3779b97f4a7c15ull + 1;
	assert((umem = map_pages(RING * CHUNK, MADV_HUGEPAGE)) != MAP_FAILED);
	activate_hosts(owners);
	make_templates(argv[7]);
	make_family(false, sessions / 10 * (10 - mix.ipv6_tenths), &seed);
	make_family(true, sessions / 10 * mix.ipv6_tenths, &seed);
	forwarder.table4 = ours[0], forwarder.table6 = ours[1];
	for (uint32_t i = 0; i < sessions; i++)
		put_session(i, 1 + next_random(&seed) % HOSTS);
	for (uint32_t i = 0; i < FRAMES; i++) {
		queries[i] = next_random(&seed) % sessions;
		queries[i] += next_random(&seed) % 100 < hit_percent ? 0 : sessions;
	}
	assert_same_bytes();
	for (int round = 0; round < atoi(argv[5]); round++) {
		for (int turn = round; turn < round + CANDIDATES; turn++)
			ns[turn % CANDIDATES] = time_turn(turn % CANDIDATES);
		printf("%.3f %.3f %.3f\n", ns[OURS], ns[PEER], ns[EXPIRING]);
	}
	return 0;
}
