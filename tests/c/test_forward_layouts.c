// SPDX-License-Identifier: BSD-2-Clause
/*
 * Tests that the fast path writes the same outer headers as the slow path, for each layout.
 */
#include "forward_counted.h"
#include "same_frames.h"

#include <stdio.h>

#define FORMATS 4
#define LAYOUTS (FORMATS * 2 * 2 * 2)	/* IPv4 or IPv6, VLAN tag or not, UDP checksum or not. */

/* Returns a template for the layout with this number. Its header bytes are arbitrary. */
static struct xg_template template_of(uint32_t layout)
{
	const enum xg_encapsulation format = layout % FORMATS;
	const int ipv6 = layout / FORMATS & 1;
	const uint16_t l2_len = layout / FORMATS & 2 ? XG_ETH_LEN + XG_VLAN_LEN : XG_ETH_LEN;
	struct xg_template tmpl = {
		.len = (uint16_t)XG_OUTER_BYTES(format, ipv6, l2_len), .l2_len = l2_len, .mtu = MTU,
		.encapsulation = format, .sum = 0x1234 + layout, .udp4_sum = 0x4321 + layout,
		.flags = (uint8_t)((ipv6 ? XG_TEMPLATE_IPV6 : 0) |
				   (layout / FORMATS & 4 ? XG_TEMPLATE_SUM : 0)),
	};

	for (uint32_t i = 0; i < sizeof(tmpl.bytes); i++)
		tmpl.bytes[i] = (uint8_t)(i * 11 + layout);
	return tmpl;
}

/* Builds TCP packet `number` of a burst. Some packets exceed the MTU once they are encapsulated. */
static uint32_t build_plain(int family, uint32_t number, uint8_t *bytes)
{
	struct recipe s = tcp(family, number & 1 ? OWNER_2 : OWNER_3, ACK);

	s.tos = (uint8_t)(number * 37);
	s.payload = (uint16_t)(number % 7 ? number * 13 % 300 : 1500 + number);
	s.padding = (uint8_t)(number % 5);
	return build(&s, bytes);
}

/* The burst's first third has the first family, and the rest has the second. */
static void assert_alike(struct xg_forwarder *f, int first, int second)
{
	struct xg_frame burst[XG_BURST], alone[XG_BURST];
	uint8_t *blocks[XG_BURST], *others[XG_BURST];
	static uint8_t bytes[FRAME_MAX];

	for (uint32_t i = 0; i < XG_BURST; i++) {
		uint32_t len = build_plain(i < XG_BURST / 3 ? first : second, i, bytes);

		burst[i] = place(bytes, len, XG_TEMPLATE_BYTES, &blocks[i]);
		alone[i] = place(bytes, len, XG_TEMPLATE_BYTES, &others[i]);
		assert(xg_forward_burst(f, &alone[i], 1) == 0);
	}
	assert(sent_fast == 0);
	assert(xg_forward_burst(f, burst, XG_BURST) == 0);
	for (uint32_t i = 0; i < XG_BURST; i++) {
		assert_same(&burst[i], &alone[i]);
		free(blocks[i]);
		free(others[i]);
	}
}

/* The templates of the two owners run through all pairs of layouts, equal or different. */
static void test_the_fast_path_writes_each_layout_as_the_slow_path_does(void)
{
	struct xg_forwarder f = make();

	for (uint32_t layout = 0; layout < LAYOUTS * LAYOUTS; layout++) {
		const uint32_t first = layout % LAYOUTS, second = layout / LAYOUTS;

		templates[TO_2] = template_of(first);
		templates[TO_3_TAGGED] = template_of(second);
		for (int families = 0; families < 4; families++) {
			sent_fast = 0;
			assert_alike(&f, families & 1 ? 6 : 4, families & 2 ? 6 : 4);
			/* Each run takes the loop for the layout of its first frame. */
			assert(sent_fast > 0);
			assert((sent_fast > XG_BURST / 2) ==
			       (first % (LAYOUTS / 2) == second % (LAYOUTS / 2)));
		}
	}
	for (uint32_t i = 0; i < XG_COUNTERS; i++)
		assert(f.counters[i] % 2 == 0);
	assert(f.counters[XG_COUNT_stray_forwarded] > 0);
	assert(f.counters[XG_COUNT_too_big_answered] > 0);
	destroy(&f);
}

int main(void)
{
	test_the_fast_path_writes_each_layout_as_the_slow_path_does();
	puts("ok");
	return 0;
}
