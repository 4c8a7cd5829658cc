// SPDX-License-Identifier: BSD-2-Clause
/*
 * Does the AF_XDP loop's job with DPDK: `dpdk_peer EAL_OPTIONS -- VIP PORT KEYS TEMPLATE`.
 *
 * It parses each frame, looks up its 5-tuple in rte_hash, and writes the owner's outer headers. The
 * parser and the template are this project's. It passes nothing to the host, and tracks no
 * retransmission. bench/veth/standalone.py writes the two files.
 */
#include <arpa/inet.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/stat.h>

#include <rte_ethdev.h>
#include <rte_hash.h>
#include <rte_hash_crc.h>

#include "five_tuple.h"
#include "packet/header_template.h"

#define BURST 64 /* This is the AF_XDP loop's burst, and the limit of a bulk lookup. */
#define RING 2048
#define MBUFS 16384 /* testpmd gets as many. */
#define MBUF_CACHE 250 /* This is testpmd's default. */

/* A record of the file KEYS. */
struct session {
	uint32_t client_be;
	uint16_t client_port_be, slot;
};

/* With --no-huge, DPDK would have small pages. A kernel without huge pages refuses the advice. */
static int advise_huge_pages(const struct rte_memseg_list *list, void *unused __rte_unused)
{
	madvise(list->base_va, list->len, MADV_HUGEPAGE);
	return 0;
}

static void read_template(const char *path, struct xg_template *tmpl)
{
	FILE *file = fopen(path, "rb");

	if (!file || fread(tmpl, sizeof(*tmpl), 1, file) != 1)
		rte_exit(EXIT_FAILURE, "cannot read a template from %s\n", path);
	fclose(file);
}

/* Like the session table, this one has a fifth of its entries free, and lock-free readers. */
static struct rte_hash *create_table(uint32_t sessions)
{
	struct rte_hash *table = rte_hash_create(&(struct rte_hash_parameters){
		.name = "sessions",
		.entries = sessions + sessions / 4,
		.key_len = sizeof(struct five_tuple),
		.hash_func = rte_hash_crc,
		.extra_flag = RTE_HASH_EXTRA_FLAGS_RW_CONCURRENCY_LF,
	});

	if (!table)
		rte_exit(EXIT_FAILURE, "cannot create the table: %s\n", rte_strerror(rte_errno));
	return table;
}

/* Returns a table that maps each session of the file to `owner`. `key` has the service's fields. */
static struct rte_hash *read_table(const char *path, struct five_tuple key,
				   struct xg_template *owner)
{
	FILE *file = fopen(path, "rb");
	struct session session;
	struct rte_hash *table;
	struct stat status;

	if (!file || fstat(fileno(file), &status))
		rte_exit(EXIT_FAILURE, "cannot read the sessions from %s\n", path);
	table = create_table(status.st_size / sizeof(session));
	while (fread(&session, sizeof(session), 1, file) == 1) {
		key.client_be = session.client_be;
		key.client_port_be = session.client_port_be;
		if (rte_hash_add_key_data(table, &key, owner))
			rte_exit(EXIT_FAILURE, "the table is full\n");
	}
	fclose(file);
	return table;
}

static void start_port(void)
{
	struct rte_mempool *pool = rte_pktmbuf_pool_create(
		"frames", MBUFS, MBUF_CACHE, 0, RTE_MBUF_DEFAULT_BUF_SIZE, SOCKET_ID_ANY);

	if (!pool || rte_eth_dev_configure(0, 1, 1, &(struct rte_eth_conf){ 0 }) ||
	    rte_eth_rx_queue_setup(0, 0, RING, 0, NULL, pool) ||
	    rte_eth_tx_queue_setup(0, 0, RING, 0, NULL) || rte_eth_dev_start(0))
		rte_exit(EXIT_FAILURE, "cannot start the port\n");
}

static struct five_tuple parse(struct rte_mbuf *frame, struct xg_packet *packet)
{
	uint8_t *data = rte_pktmbuf_mtod(frame, uint8_t *);

	rte_prefetch0(data - 1); /* The outer headers will be written there. */
	return parse_five_tuple(data, frame->data_len, packet);
}

static bool encapsulate(struct rte_mbuf *frame, const struct xg_packet *packet,
			const struct xg_template *tmpl)
{
	char *data = rte_pktmbuf_mtod(frame, char *), *l3 = data + packet->l3_offset;
	uint32_t sum;

	if (xg_outer_ip_len(tmpl, packet) > tmpl->mtu)
		return false;
	sum = xg_sum_for(tmpl, l3, data + frame->data_len, packet);
	data = rte_pktmbuf_prepend(frame, tmpl->len - packet->l3_offset);
	return data && xg_template_apply(data, l3, tmpl, packet, 0, sum);
}

static void forward_burst(const struct rte_hash *table)
{
	struct rte_mbuf *frames[BURST];
	struct xg_packet packets[BURST];
	struct five_tuple keys[BURST];
	const void *key_pointers[BURST];
	void *owners[BURST];
	uint16_t count = rte_eth_rx_burst(0, 0, frames, BURST), kept = 0, sent;
	uint64_t hits;

	if (!count)
		return;
	for (int i = 0; i < count; i++)
		rte_prefetch0(rte_pktmbuf_mtod(frames[i], char *));
	for (int i = 0; i < count; i++) {
		keys[i] = parse(frames[i], &packets[i]);
		key_pointers[i] = &keys[i];
	}
	rte_hash_lookup_bulk_data(table, key_pointers, count, &hits, owners);
	for (int i = 0; i < count; i++) {
		if ((hits >> i & 1) && encapsulate(frames[i], &packets[i], owners[i]))
			frames[kept++] = frames[i];
		else
			rte_pktmbuf_free(frames[i]);
	}
	sent = rte_eth_tx_burst(0, 0, frames, kept);
	rte_pktmbuf_free_bulk(frames + sent, kept - sent);
}

int main(int argc, char **argv)
{
	struct five_tuple service = { .protocol = XG_PROTO_TCP };
	const int parsed = rte_eal_init(argc, argv);
	struct xg_template owner;
	struct rte_hash *table;

	if (parsed < 0)
		rte_exit(EXIT_FAILURE, "cannot start DPDK: %s\n", rte_strerror(rte_errno));
	argv += parsed;
	if (argc - parsed != 5 || inet_pton(AF_INET, argv[1], &service.vip_be) != 1)
		rte_exit(EXIT_FAILURE, "usage: dpdk_peer EAL_OPTIONS -- VIP PORT KEYS TEMPLATE\n");
	service.port_be = htons(atoi(argv[2]));
	rte_memseg_list_walk(advise_huge_pages, NULL);
	read_template(argv[4], &owner);
	table = read_table(argv[3], service, &owner);
	start_port();
	for (;;)
		forward_burst(table);
}
