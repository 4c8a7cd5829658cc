// SPDX-License-Identifier: BSD-2-Clause
/*
 * Tests that the AF_XDP loop loses no packet and leaks no frame, against a fake kernel.
 *
 * Like the XDP program, the fake kernel redirects frames only within the loop's credit. It asserts
 * that the credit never leads to an empty fill ring or a full RX ring, and it checks every frame
 * that the loop submits for transmission.
 */
#include "forward_world.h"

#include <errno.h>
#include <pthread.h>
#include <sched.h>
#include <stdio.h>

#include <xdp/xsk.h>

#include "loop/xsk_loop_state.h"

#define RING 64u
#include "plain_rings.h"

#define FRAMES 160u
#define FIRST 32u	/* The loop's first UMEM frame. Earlier frames belong to another loop. */
#define CHUNK 2048u
#define RX_OFFSET 256u	/* XDP_PACKET_HEADROOM */
#define STEPS 200000u
#define FEW_STEPS 20000u	/* `make test` selects this number by setting EXAMPLES. */

struct kernel {
	struct ring fill, completion, rx, tx;
	struct xsk_ring_prod fill_user, tx_user;
	struct xsk_ring_cons completion_user, rx_user;
	uint8_t *umem;
	struct xg_queue queue;
	uint64_t handed, sent, tagged;
};

static uint64_t random_state = 0x853c49e6748fea9bull;

static uint32_t below(uint32_t limit)
{
	random_state ^= random_state >> 12;
	random_state ^= random_state << 25;
	random_state ^= random_state >> 27;
	return (uint32_t)((random_state * 0x2545f4914f6cdd1dull) >> 33) % limit;
}

static struct kernel *make_kernel(void)
{
	struct kernel *k = calloc(1, sizeof(*k));

	k->umem = aligned_alloc(4096, (FRAMES + FIRST) * CHUNK);
	memset(k->umem, UNTOUCHED, (FRAMES + FIRST) * CHUNK);
	bind_prod(&k->fill_user, &k->fill);
	bind_prod(&k->tx_user, &k->tx);
	bind_cons(&k->completion_user, &k->completion);
	bind_cons(&k->rx_user, &k->rx);
	return k;
}

static struct xg_xsk_loop *make_loop(struct kernel *k, const struct xg_forwarder *forwarder,
				     uint32_t driver_frames)
{
	struct xg_loop_rings rings = {
		.fill = &k->fill_user, .completion = &k->completion_user, .rx = &k->rx_user,
		.tx = &k->tx_user, .umem = k->umem, .first_frame = FIRST, .frames = FRAMES,
		.frame_size = CHUNK, .driver_frames = driver_frames, .fd = -1,
	};
	struct xg_xsk_loop *loop;

	assert(xg_xsk_loop_create(&loop, &rings, forwarder, &k->queue) == 0);
	assert(k->queue.credit == 0);
	xg_xsk_loop_refill(loop);
	return loop;
}

static void end(struct xg_xsk_loop *loop, struct kernel *k, struct xg_forwarder *forwarder)
{
	xg_xsk_loop_destroy(loop);
	free(k->umem);
	free(k);
	destroy(forwarder);
}

/* Acts as the XDP program: redirects a frame to the loop if the credit allows it. */
static int hand_over(struct kernel *k, const uint8_t *bytes, uint32_t len)
{
	struct xdp_desc *desc;
	uint64_t address;

	if ((int64_t)(k->queue.credit - k->queue.redirected) <= 0)
		return 0;
	assert(k->fill.producer != k->fill.consumer);
	assert(k->rx.producer - k->rx.consumer < RING);
	address = ((uint64_t *)k->fill.descs)[k->fill.consumer++ % RING];
	assert(address % CHUNK == 0 && address >= FIRST * CHUNK);
	assert(address < (uint64_t)(FIRST + FRAMES) * CHUNK);
	memcpy(k->umem + address + RX_OFFSET, bytes, len);
	desc = &k->rx.descs[k->rx.producer++ % RING];
	*desc = (struct xdp_desc){ .addr = address + RX_OFFSET, .len = len };
	k->queue.redirected++;
	k->handed++;
	return 1;
}

/* Acts as the driver: transmits up to `count` frames and completes them. */
static void transmit(struct kernel *k, uint32_t count)
{
	while (count-- && k->tx.consumer != k->tx.producer &&
	       k->completion.producer - k->completion.consumer < RING) {
		struct xdp_desc desc = k->tx.descs[k->tx.consumer++ % RING];
		const uint8_t *frame = k->umem + desc.addr;

		assert(desc.options == 0);
		assert(desc.addr / CHUNK == (desc.addr + desc.len - 1) / CHUNK);
		assert(desc.addr >= (uint64_t)FIRST * CHUNK);
		/* The frame is either encapsulated or an ICMPv6 error. */
		assert(frame[12] == 0x08 || frame[12] == 0x81 ||
		       (frame[12] == 0x86 && frame[20] == 58));
		((uint64_t *)k->completion.descs)[k->completion.producer++ % RING] = desc.addr;
		k->sent++;
		k->tagged += frame[12] == 0x81;
	}
}

static void assert_frames_add_up(const struct xg_xsk_loop *loop)
{
	struct xg_loop_frames frames;

	assert(xg_xsk_loop_frames(loop, &frames) == 0);
	assert(frames.free + frames.receiving + frames.sending == FRAMES);
	assert(frames.receiving <= RING);
}

static uint64_t endings(const struct kernel *k)
{
	uint64_t sum = 0;

	for (int i = 0; i <= XG_COUNT_probe_answered; i++)
		sum += k->queue.counters[i];
	return sum;
}

static uint32_t any_frame(uint8_t *bytes)
{
	static const uint16_t clients[] = { OWNER_2, OWNER_3, HOST, NO_PATH, INACTIVE, 999 };
	static const uint8_t flags[] = { ACK, ACK, ACK, SYN, XG_TCP_RST };
	struct recipe s = tcp(below(2) ? 4 : 6, clients[below(6)], flags[below(5)]);

	s.payload = (uint16_t)(below(4) ? below(300) : 1400 + below(150));
	s.port = below(10) ? 0 : 443;
	return build(&s, bytes);
}

static void test_any_order_of_events_loses_nothing(uint32_t driver_frames, uint16_t copies)
{
	struct xg_forwarder forwarder = make();
	struct kernel *k = make_kernel();
	struct xg_xsk_loop *loop = make_loop(k, &forwarder, driver_frames);
	const uint32_t steps = getenv("EXAMPLES") ? FEW_STEPS : STEPS;
	uint8_t bytes[FRAME_MAX];

	flood_list.copies = copies;
	for (uint16_t i = 0; i < copies; i++)
		flood_list.to[i] = i % 2 ? TO_3_TAGGED : TO_2;
	for (uint32_t step = 0; step < steps; step++) {
		switch (below(4)) {
		case 0:
			for (uint32_t n = below(80); n > 0; n--)
				hand_over(k, bytes, any_frame(bytes));
			break;
		case 1:
			transmit(k, below(80));
			break;
		default:
			xg_xsk_loop_iterate(loop);
		}
		assert_frames_add_up(loop);
		assert(k->queue.consumed <= k->queue.redirected);
		/* The frames that the driver needs for the host's own packets stay available. */
		assert(k->fill.producer - k->fill.consumer >= driver_frames);
	}
	for (int i = 0; i < 100; i++) {
		transmit(k, RING);
		xg_xsk_loop_iterate(loop);
	}
	assert(k->handed > steps && k->queue.redirected == k->handed);
	assert(k->queue.consumed == k->handed && endings(k) == k->handed);
	assert(k->queue.counters[XG_COUNT_overtaken] > 0);
	assert(k->queue.counters[XG_COUNT_too_big_answered] > 0);
	assert(k->queue.counters[XG_COUNT_tx_refused] == 0);
	assert(!copies == !k->queue.counters[XG_COUNT_flood_copies]);
	assert(k->queue.counters[XG_COUNT_fragments_lost] == 0);
	/* A flood copy that is sent as fragments is also counted as a copy. */
	assert(k->queue.counters[XG_COUNT_fragmented] > 0);
	assert(k->queue.counters[XG_COUNT_fragment_no_frames] > 0);
	assert(k->queue.counters[XG_COUNT_fragments_sent] >=
	       2 * k->queue.counters[XG_COUNT_fragmented]);
	assert(k->sent - k->queue.counters[XG_COUNT_stray_forwarded] -
		       k->queue.counters[XG_COUNT_syn_forwarded] -
		       k->queue.counters[XG_COUNT_miss_flooded] -
		       k->queue.counters[XG_COUNT_too_big_answered] -
		       k->queue.counters[XG_COUNT_fragments_sent] <=
	       k->queue.counters[XG_COUNT_flood_copies]);
	end(loop, k, &forwarder);
}

static void test_a_loop_that_cannot_send_lets_the_credit_end(void)
{
	struct xg_forwarder forwarder = make();
	struct kernel *k = make_kernel();
	struct xg_xsk_loop *loop = make_loop(k, &forwarder, 0);
	struct recipe s = tcp(4, OWNER_2, ACK);
	uint8_t bytes[FRAME_MAX];
	uint32_t len = build(&s, bytes), handed;

	do {	/* The driver transmits nothing during this loop. */
		handed = (uint32_t)k->handed;
		while (hand_over(k, bytes, len))
			;
		xg_xsk_loop_iterate(loop);
		xg_xsk_loop_iterate(loop);	/* This iteration refills the fill ring. */
	} while (k->handed != handed);
	assert(k->handed == 2 * RING);	/* Both the TX ring and the RX ring are full. */
	transmit(k, 1);
	xg_xsk_loop_iterate(loop);	/* This reaps the completion, which frees one TX slot. */
	xg_xsk_loop_iterate(loop);
	assert(hand_over(k, bytes, len) == 1 && hand_over(k, bytes, len) == 0);
	assert_frames_add_up(loop);
	xg_xsk_loop_revoke_credit(loop);
	assert(k->queue.credit == 0);
	/* The loop's own store of the credit arrives after a revocation by another thread. */
	k->queue.credit = k->queue.redirected + RING;
	transmit(k, RING / 2);
	xg_xsk_loop_iterate(loop);
	xg_xsk_loop_refill(loop);
	assert(k->queue.credit == 0 && hand_over(k, bytes, len) == 0);
	xg_xsk_loop_destroy(loop);

	/* The next loop counts the frames that this loop left unread as lost. */
	k->queue.redirected += 3;
	memset(&k->fill, 0, sizeof(k->fill));
	bind_prod(&k->fill_user, &k->fill);
	handed = (uint32_t)(k->queue.redirected - k->queue.consumed);
	assert(handed > 3);
	loop = make_loop(k, &forwarder, 0);
	assert(k->queue.counters[XG_COUNT_loop_lost] == handed);
	assert(k->queue.consumed == k->queue.redirected);
	assert(k->queue.credit == k->queue.redirected + RING);
	end(loop, k, &forwarder);
}

/* A redirected frame may never reach the loop, after a BPF test run or a drop in the driver. */
static void test_what_vanishes_on_its_way_is_counted_as_lost(void)
{
	struct xg_forwarder forwarder = make();
	struct kernel *k = make_kernel();
	struct xg_xsk_loop *loop = make_loop(k, &forwarder, 0);
	struct recipe s = tcp(4, OWNER_2, ACK);
	uint8_t bytes[FRAME_MAX];
	uint32_t len = build(&s, bytes);
	uint64_t credit = k->queue.credit;

	k->queue.redirected++;
	xg_xsk_loop_iterate(loop);
	xg_xsk_loop_account(loop);
	assert(k->queue.consumed == 0);	/* The frame may still arrive. */
	hand_over(k, bytes, len);
	xg_xsk_loop_account(loop);
	assert(k->queue.consumed == 0 && k->queue.counters[XG_COUNT_loop_lost] == 0);
	xg_xsk_loop_account(loop);	/* No loss is counted while a frame waits in the ring. */
	assert(k->queue.counters[XG_COUNT_loop_lost] == 0);
	xg_xsk_loop_iterate(loop);
	xg_xsk_loop_account(loop);
	assert(k->queue.counters[XG_COUNT_loop_lost] == 1);
	assert(k->queue.consumed == k->queue.redirected);
	xg_xsk_loop_iterate(loop);
	assert(k->queue.credit == credit + 2);
	k->queue.redirected--;	/* Pretend that the lost frame arrived after all. */
	xg_xsk_loop_account(loop);
	xg_xsk_loop_account(loop);
	assert(k->queue.counters[XG_COUNT_loop_lost] == 0);
	assert(k->queue.consumed == k->queue.redirected);
	xg_xsk_loop_iterate(loop);
	assert(k->queue.credit == credit + 1);
	assert_frames_add_up(loop);
	end(loop, k, &forwarder);
}

/* Without a multicast group, the first host in the list gets the original frame, and the others get
 * copies. Every frame carries the flood mark. */
static void test_each_host_of_the_flood_list_gets_one_copy(uint32_t group)
{
	struct xg_forwarder forwarder = make();
	struct kernel *k = make_kernel();
	struct xg_xsk_loop *loop = make_loop(k, &forwarder, 0);
	struct recipe s = tcp(4, 999, ACK);
	uint8_t bytes[FRAME_MAX];
	uint32_t len = build(&s, bytes), first = group == XG_NO_TEMPLATE;

	flood_list = (struct xg_flood){ .group = (uint16_t)group, .copies = 3,
					.to = { TO_2, TO_3_TAGGED, TO_2 } };
	assert(hand_over(k, bytes, len));
	assert(xg_xsk_loop_iterate(loop) == 1);
	assert(k->queue.counters[XG_COUNT_flood_copies] == 3 - first);
	assert(k->tx.producer == 4 - first);
	for (uint32_t i = 0; i < k->tx.producer; i++) {
		struct xdp_desc desc = k->tx.descs[i];
		uint32_t by = i + first == 0 ? group : flood_list.to[i + first - 1];

		assert(desc.len == len - XG_ETH_LEN + templates[by].len);
		assert_outer(k->umem + desc.addr, &templates[by], len - XG_ETH_LEN, s.tos, 4,
			     XG_MARK_FLOOD);
		assert(!memcmp(k->umem + desc.addr + templates[by].len, bytes + XG_ETH_LEN,
			       len - XG_ETH_LEN));
	}
	assert_frames_add_up(loop);
	flood_list.to[1] = EMPTY;	/* This host now has no route. */
	assert(hand_over(k, bytes, len) && xg_xsk_loop_iterate(loop) == 1);
	assert(k->queue.counters[XG_COUNT_flood_copies_lost] == 1);
	assert(k->queue.counters[XG_COUNT_miss_flooded] == 2);
	assert_frames_add_up(loop);
	end(loop, k, &forwarder);
}

/* Lists `hosts` hosts without a group. Only the last one's frames have a VLAN tag. */
static void list_hosts(uint16_t hosts)
{
	flood_list = (struct xg_flood){ .group = XG_NO_TEMPLATE, .copies = hosts };
	for (uint16_t i = 0; i < hosts; i++)
		flood_list.to[i] = i + 1 < hosts ? TO_2 : TO_3_TAGGED;
}

static void send_all(struct xg_xsk_loop *loop, struct kernel *k)
{
	do {
		transmit(k, 1 + below(RING));
		xg_xsk_loop_iterate(loop);
		assert_frames_add_up(loop);
	} while (k->tx.consumer != k->tx.producer);
}

/* Each flood has more copies than the loop has frames, and the floods use the whole credit. */
static void test_burst_of_floods_reaches_every_host(uint16_t hosts)
{
	struct xg_forwarder forwarder = make();
	struct kernel *k = make_kernel();
	struct xg_xsk_loop *loop = make_loop(k, &forwarder, 0);
	struct recipe s = tcp(4, 999, ACK);
	uint8_t bytes[FRAME_MAX];
	uint32_t len = build(&s, bytes);

	list_hosts(hosts);
	for (uint32_t i = 0; k->handed < 2 * FRAMES; i++) {
		assert(i < 2 * FRAMES * hosts);
		while (hand_over(k, bytes, len))
			;
		xg_xsk_loop_iterate(loop);
		transmit(k, RING);
	}
	send_all(loop, k);
	assert(k->sent == k->handed * hosts && k->tagged == k->handed);
	assert(k->queue.counters[XG_COUNT_flood_copies_lost] == 0);
	assert(k->queue.credit == k->queue.redirected + RING);
	end(loop, k, &forwarder);
}

static void test_full_backlog_refuses_floods_and_delays_no_stray(void)
{
	struct xg_forwarder forwarder = make();
	struct kernel *k = make_kernel();
	struct xg_xsk_loop *loop = make_loop(k, &forwarder, 0);
	struct recipe miss = tcp(4, 999, ACK), stray = tcp(4, OWNER_2, ACK);
	uint8_t bytes[FRAME_MAX];

	list_hosts(199);
	/* The driver transmits nothing yet. */
	for (uint32_t quarters = 1; quarters <= XG_BACKLOG_FULL; quarters++) {
		while (k->queue.backlog < quarters) {
			assert(hand_over(k, bytes, build(&miss, bytes)));
			assert(xg_xsk_loop_iterate(loop));
		}
		assert(k->handed == RING / 2 * quarters / 4);
	}
	assert(hand_over(k, bytes, build(&stray, bytes)) && xg_xsk_loop_iterate(loop));
	assert(k->queue.counters[XG_COUNT_stray_forwarded] == 1);
	send_all(loop, k);
	assert(k->sent == RING / 2 * 199 + 1 && k->queue.backlog == 0);
	end(loop, k, &forwarder);
}

static void test_stopped_loop_counts_its_unsent_copies(void)
{
	struct xg_forwarder forwarder = make();
	struct kernel *k = make_kernel();
	struct xg_xsk_loop *loop = make_loop(k, &forwarder, 0);
	struct recipe s = tcp(4, 999, ACK);
	uint8_t bytes[FRAME_MAX];

	list_hosts(199);
	for (int i = 0; i < 2; i++)
		assert(hand_over(k, bytes, build(&s, bytes)));
	loop->is_down = true;
	xg_xsk_loop_stop(loop);
	assert(xg_xsk_loop_run(loop) == 0);
	assert(k->tx.producer + k->queue.counters[XG_COUNT_flood_copies_lost] == 2 * 199);
	assert_frames_add_up(loop);
	end(loop, k, &forwarder);
}

/* A smaller burst size, as the benchmark sets it, limits the frames handled per iteration. */
static void test_a_smaller_burst_is_taken_turn_by_turn(void)
{
	struct xg_forwarder forwarder = make();
	struct kernel *k = make_kernel();
	struct xg_loop_rings rings = {
		.fill = &k->fill_user, .completion = &k->completion_user, .rx = &k->rx_user,
		.tx = &k->tx_user, .umem = k->umem, .first_frame = FIRST, .frames = FRAMES,
		.frame_size = CHUNK, .fd = -1, .burst = 8,
	};
	struct recipe s = tcp(4, OWNER_2, ACK);
	struct xg_xsk_loop *loop;
	uint8_t bytes[FRAME_MAX];
	uint32_t len = build(&s, bytes);

	assert(xg_xsk_loop_create(&loop, &rings, &forwarder, &k->queue) == 0);
	xg_xsk_loop_refill(loop);
	for (int i = 0; i < 20; i++)
		assert(hand_over(k, bytes, len));
	assert(xg_xsk_loop_iterate(loop) == 8);
	assert(xg_xsk_loop_iterate(loop) == 8);
	assert(xg_xsk_loop_iterate(loop) == 4);
	assert_frames_add_up(loop);
	end(loop, k, &forwarder);
}

static void *run(void *loop)
{
	assert(xg_xsk_loop_run(loop) == 0);
	return NULL;
}

/* A process may be frozen before its loop's thread has run at all. */
static void test_what_waited_for_seconds_before_the_first_turn_is_stale(void)
{
	struct xg_forwarder forwarder = make();
	struct kernel *k = make_kernel();
	struct xg_xsk_loop *loop = make_loop(k, &forwarder, 0);
	struct recipe s = tcp(4, OWNER_2, ACK);
	uint8_t bytes[FRAME_MAX];
	uint32_t len = build(&s, bytes);
	pthread_t thread;

	assert(hand_over(k, bytes, len));
	loop->polled_at_ns -= 3000000000ull;
	assert(pthread_create(&thread, NULL, run, loop) == 0);
	while (__atomic_load_n(&k->queue.consumed, __ATOMIC_ACQUIRE) != k->queue.redirected)
		sched_yield();
	xg_xsk_loop_stop(loop);
	assert(pthread_join(thread, NULL) == 0);
	assert(k->queue.counters[XG_COUNT_loop_stale] == 1);
	assert(k->tx.producer == 0);
	end(loop, k, &forwarder);
}

static void test_rings_that_cannot_work_are_refused(void)
{
	struct xg_forwarder forwarder = make();
	struct kernel *k = make_kernel();
	struct xg_xsk_loop *loop = NULL;
	struct xg_loop_rings good = { .fill = &k->fill_user, .rx = &k->rx_user, .frames = FRAMES,
				      .frame_size = CHUNK };
	struct xg_loop_rings bad = good;

	bad.frame_size = 3000;
	assert(xg_xsk_loop_create(&loop, &bad, &forwarder, &k->queue) == -EINVAL);
	bad = good;
	bad.frames = RING;	/* No frame would be left for transmission. */
	assert(xg_xsk_loop_create(&loop, &bad, &forwarder, &k->queue) == -EINVAL);
	bad = good;
	bad.driver_frames = RING;
	assert(xg_xsk_loop_create(&loop, &bad, &forwarder, &k->queue) == -EINVAL);
	bad = good;
	bad.burst = XG_BURST + 1;
	assert(xg_xsk_loop_create(&loop, &bad, &forwarder, &k->queue) == -EINVAL);
	assert(loop == NULL);
	free(k->umem);
	free(k);
	destroy(&forwarder);
}

int main(void)
{
	test_any_order_of_events_loses_nothing(0, 0);
	test_any_order_of_events_loses_nothing(16, 3);
	test_a_loop_that_cannot_send_lets_the_credit_end();
	test_each_host_of_the_flood_list_gets_one_copy(FLOOD);
	test_each_host_of_the_flood_list_gets_one_copy(XG_NO_TEMPLATE);
	test_burst_of_floods_reaches_every_host(199);
	test_burst_of_floods_reaches_every_host(XG_FLOOD_COPIES);
	test_full_backlog_refuses_floods_and_delays_no_stray();
	test_stopped_loop_counts_its_unsent_copies();
	test_what_vanishes_on_its_way_is_counted_as_lost();
	test_a_smaller_burst_is_taken_turn_by_turn();
	test_what_waited_for_seconds_before_the_first_turn_is_stale();
	test_rings_that_cannot_work_are_refused();
	puts("ok");
	return 0;
}
