/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Runs an AF_XDP loop on rings in ordinary memory, with a simulated kernel.
 *
 * The simulated kernel puts a burst of strays on the RX ring before each iteration of the loop, and
 * completes all frames on the TX ring afterwards.
 */
#ifndef LOOP_ITERATIONS_H
#define LOOP_ITERATIONS_H

#define RING 256u
#include "../../tests/c/plain_rings.h"

#include "loop/xsk_loop.h"
#include "lookup_pipeline.h"
#include "measuring.h"
#include "packet/loop_note.h"
#include "plain_loop.h"

#define FRAMES (2 * RING)
#define CHUNK 2048u
#define HEADROOM 256u	/* XDP_PACKET_HEADROOM */

struct kernel {
	struct ring fill, completion, rx, tx;
	struct xg_queue queue;
	uint8_t *umem;
	const struct queries *queries;
	uint64_t handed, sent;
	uint64_t loop_ns;	/* The time in the loop, without the simulated kernel. */
	uint32_t frame_len;
	int is_mixed;
	const struct xg_template *templates;	/* One for each of HOSTS owners. */
};

static int make_kernel(struct kernel *k, const struct queries *queries, uint32_t frame_len)
{
	k->queries = queries;
	k->frame_len = frame_len;
	k->umem = map_pages(FRAMES * CHUNK, MADV_HUGEPAGE);
	return k->umem == MAP_FAILED ? -1 : 0;
}

/* Writes a stray with the XDP program's note, and returns its length. Mixed traffic has four VIPs
 * with two ports, 30 % IPv6 and 25 % UDP. */
static uint32_t write_noted(const struct kernel *k, uint8_t *frame, const char *key)
{
	const uint64_t dice = permute48(*(const uint64_t *)key);
	const int is_ipv6 = k->is_mixed && (dice >> 8) % 10 < 3;
	const uint32_t len = k->frame_len + 20 * is_ipv6, owner = (dice >> 24) % HOSTS;
	uint8_t *l4 = frame + (is_ipv6 ? 54 : 34);
	struct xg_packet packet = {};

	write_stray(frame, key, k->frame_len);
	if (is_ipv6) {
		memcpy(l4, frame + 34, 20);
		memcpy(frame + 12, "\x86\xdd\x60\0\0\0\0\x14\x06", 9);
	}
	if (k->is_mixed) {
		l4[-1] = dice % 4, l4[3] = dice >> 2 & 1, l4[5] = 20, l4[6] = 1;
		frame[is_ipv6 ? 20 : 23] = (dice >> 4) % 4 ? XG_PROTO_TCP : XG_PROTO_UDP;
	}
	if (xg_parse_frame(frame, frame + len, &packet) == XG_PARSE_OK)
		xg_note_stray(frame, frame + len, &packet, &k->templates[owner], owner, 0);
	return len;
}

static void receive(struct kernel *k)
{
	const struct queries *q = k->queries;

	for (uint32_t i = 0; i < BURST && k->handed < q->count; i++) {
		uint64_t address = ((uint64_t *)k->fill.descs)[k->fill.consumer % RING] + HEADROOM;

		if (k->fill.consumer == k->fill.producer)
			return;
		k->fill.consumer++;
		const char *key = q->ours + k->handed++ * q->our_len;

		k->rx.descs[k->rx.producer++ % RING] = (struct xdp_desc){
			.addr = address, .len = write_noted(k, k->umem + address, key),
		};
		k->queue.redirected++;
	}
}

static void transmit(struct kernel *k)
{
	for (; k->tx.consumer != k->tx.producer; k->sent++)
		((uint64_t *)k->completion.descs)[k->completion.producer++ % RING] =
			k->tx.descs[k->tx.consumer++ % RING].addr / CHUNK * CHUNK;
}

/* Runs this project's loop. Returns the number of strays that it forwarded. */
static uint64_t run_our_loop(struct kernel *k, const struct xg_forwarder *forwarder)
{
	struct xsk_ring_prod fill, tx;
	struct xsk_ring_cons completion, rx;
	const struct xg_loop_rings rings = {
		.fill = &fill, .completion = &completion, .rx = &rx, .tx = &tx, .umem = k->umem,
		.frames = FRAMES, .frame_size = CHUNK, .fd = -1,
	};
	struct xg_forwarder to_all = *forwarder;
	struct xg_xsk_loop *loop;

	to_all.templates = k->templates, to_all.template_count = HOSTS;
	bind_prod(&fill, &k->fill);
	bind_prod(&tx, &k->tx);
	bind_cons(&completion, &k->completion);
	bind_cons(&rx, &k->rx);
	if (xg_xsk_loop_create(&loop, &rings, &to_all, &k->queue))
		return 0;
	xg_xsk_loop_refill(loop);
	while (k->handed < k->queries->count) {
		receive(k);
		k->loop_ns -= now_ns();
		xg_xsk_loop_iterate(loop);
		k->loop_ns += now_ns();
		transmit(k);
	}
	xg_xsk_loop_destroy(loop);
	return k->queue.counters[XG_COUNT_stray_forwarded];
}

static uint64_t run_plain_loop(struct kernel *k, const void *headers)
{
	struct forwarder plain = { .memory = k->umem, .headers = headers };

	bind_prod(&plain.fill, &k->fill);
	bind_prod(&plain.tx, &k->tx);
	bind_cons(&plain.completion, &k->completion);
	bind_cons(&plain.rx, &k->rx);
	for (; k->fill.producer < RING; k->fill.producer++)
		((uint64_t *)k->fill.descs)[k->fill.producer] = (uint64_t)k->fill.producer * CHUNK;
	plain.fill.cached_prod = RING;
	while (k->handed < k->queries->count) {
		receive(k);
		k->loop_ns -= now_ns();
		plain_turn(&plain);
		k->loop_ns += now_ns();
		transmit(k);
	}
	return k->sent;
}

#endif
