// SPDX-License-Identifier: BSD-2-Clause
/*
 * Tests the forwarder's ICMP errors for frames that exceed the path MTU, and when it sends none.
 */
#include "forward_world.h"

#include <stdio.h>

#include "packet/too_big.h"

#define OVERHEAD (GUE_IPV4_LEN - XG_ETH_LEN)
#define HOUR_NS 3600000000000ull

static uint32_t l3_of(const struct recipe *s)
{
	return XG_ETH_LEN + s->tags * (uint32_t)XG_VLAN_LEN;
}

/* Builds the frame that `s` describes, and sets DF if it is IPv4. */
static uint32_t build_whole(const struct recipe *s, uint8_t *bytes)
{
	uint32_t len = build(s, bytes);

	bytes[3] = 0x77;	/* Makes the destination MAC address differ from the source. */
	if (s->family == 4)
		bytes[l3_of(s) + 6] = 0x40;
	return len;
}

static struct recipe big(uint8_t family)
{
	struct recipe s = tcp(family, OWNER_2, ACK);

	s.payload = MTU;
	return s;
}

/* Returns the RFC 1071 sum, computed from single bytes. */
static uint32_t sum_of(const uint8_t *at, uint32_t len, uint32_t sum)
{
	for (uint32_t i = 0; i < len; i += 2)
		sum += (uint32_t)at[i] << 8 | at[i + 1];
	while (sum > 0xffff)
		sum = (sum & 0xffff) + (sum >> 16);
	return sum;
}

/* Asserts that the frame became an ICMP error that reports `mtu`, with no write outside it. */
static void assert_told(const struct xg_frame *frame, const struct recipe *s, const uint8_t *bytes,
			uint32_t mtu)
{
	uint32_t l3 = l3_of(s), header = s->family == 4 ? XG_IPV4_LEN : XG_IPV6_LEN;
	const uint8_t *ip = frame->data + l3, *icmp = ip + header, *client = bytes + l3;
	uint32_t quote = s->family == 4 ? XG_QUOTE : XG_QUOTE_LONG;

	assert(frame->len == l3 + header + XG_ICMP_LEN + quote);
	assert(memcmp(frame->data, bytes + 6, 6) == 0 && memcmp(frame->data + 6, bytes, 6) == 0);
	assert(memcmp(frame->data + 12, bytes + 12, l3 - 12) == 0);
	assert(memcmp(icmp + XG_ICMP_LEN, client, quote) == 0);
	assert(read_be16(icmp + 6) == mtu && read_be16(icmp + 4) == 0);
	if (s->family == 4) {
		assert(icmp[0] == 3 && icmp[1] == 4 && ipv4_sum(ip) == 0xffff);
		assert(sum_of(icmp, XG_ICMP_LEN + quote, 0) == 0xffff);
		assert(memcmp(ip + 12, client + 16, 4) == 0);
		assert(memcmp(ip + 16, client + 12, 4) == 0);
	} else {
		assert(icmp[0] == 2 && icmp[1] == 0 && read_be16(ip + 4) == XG_ICMP_LEN + quote);
		assert(sum_of(ip + 8, 32 + XG_ICMP_LEN + quote,
			      XG_ICMP_LEN + quote + XG_PROTO_ICMPV6) == 0xffff);
		assert(memcmp(ip + 8, client + 24, 16) == 0);
		assert(memcmp(ip + 24, client + 8, 16) == 0);
	}
}

/* Forwards one frame, and expects an ICMP error with `mtu`, or an unmodified drop if `mtu` is 0. */
static void expect(struct xg_forwarder *f, struct recipe s, uint32_t headroom, uint32_t mtu)
{
	uint8_t bytes[FRAME_MAX], *block;
	uint32_t len = build_whole(&s, bytes);
	struct xg_frame frame = place(bytes, len, headroom, &block);
	uint64_t frames = counted(f);

	assert(xg_forward_burst(f, &frame, 1) == 0 && counted(f) == frames + 1);
	assert(frame.result.verdict == (mtu ? XG_COUNT_too_big_answered : XG_COUNT_too_big));
	assert(!frame.result.copies);
	if (mtu) {
		assert(frame.data == block + headroom);
		assert_told(&frame, &s, bytes, mtu);
		for (uint32_t i = 0; i < headroom; i++)
			assert(block[i] == UNTOUCHED);
	} else {
		assert_untouched(&frame, block, bytes, len);
	}
	free(block);
}

static void test_the_sender_is_told_whatever_the_headroom_and_the_tags(uint8_t family)
{
	struct xg_forwarder f = make();
	struct recipe s = big(family);

	for (s.tags = 0; s.tags <= XG_VLAN_TAGS; s.tags++)
		for (uint32_t headroom = 0; headroom <= HEADROOM; headroom += HEADROOM)
			expect(&f, s, headroom, MTU - OVERHEAD);
	s.tags = 0;
	s.padding = 9;
	expect(&f, s, HEADROOM, MTU - OVERHEAD);
	s.protocol = XG_PROTO_UDP;
	expect(&f, s, HEADROOM, MTU - OVERHEAD);
	s = big(family);
	s.client = 999;	/* No session has this port, so the packet is a miss. */
	expect(&f, s, HEADROOM, MTU - OVERHEAD);
	destroy(&f);
}

static void test_the_answer_gets_the_tag_that_the_nic_took_off(uint8_t family)
{
	struct xg_forwarder f = make();
	struct recipe s = big(family);
	uint8_t bytes[FRAME_MAX], *block;
	uint32_t len = build_whole(&s, bytes);
	struct xg_frame frame = place(bytes, len, HEADROOM, &block);

	f.vlan = 7;
	assert(xg_forward_burst(&f, &frame, 1) == 0);
	assert(frame.result.verdict == XG_COUNT_too_big_answered);
	assert(frame.data == block + HEADROOM - XG_VLAN_LEN);
	assert(memcmp(frame.data + 12, "\x81\0\0\7", XG_VLAN_LEN) == 0);
	memmove(frame.data + XG_VLAN_LEN, frame.data, 12);
	frame.data += XG_VLAN_LEN;
	frame.len -= XG_VLAN_LEN;
	assert_told(&frame, &s, bytes, MTU - OVERHEAD);
	free(block);

	frame = place(bytes, len, XG_VLAN_LEN - 1, &block);
	assert(xg_forward_burst(&f, &frame, 1) == 0);
	assert(frame.result.verdict == XG_COUNT_no_headroom);
	free(block);

	s.tags = 1;	/* The NIC has not stripped the VLAN tag. */
	expect(&f, s, HEADROOM, MTU - OVERHEAD);
	destroy(&f);
}

static void test_paths_that_are_too_small_to_tell_of(void)
{
	struct xg_forwarder f = make();
	struct recipe s = big(4);

	templates[TO_2].mtu = OVERHEAD + XG_IPV4_MTU_MIN;
	expect(&f, s, HEADROOM, XG_IPV4_MTU_MIN);
	for (uint16_t mtu = 0; mtu < OVERHEAD + XG_IPV4_MTU_MIN; mtu++) {
		templates[TO_2].mtu = mtu;
		expect(&f, s, HEADROOM, 0);
	}
	s.family = 6;
	expect(&f, s, HEADROOM, XG_IPV6_MTU_MIN);
	s.payload = XG_IPV6_MTU_MIN - XG_IPV6_LEN - XG_TCP_LEN;
	expect(&f, s, HEADROOM, 0);
	destroy(&f);
}

static void test_above_the_budget_no_sender_is_told(uint8_t family)
{
	struct xg_forwarder f = make();

	f.icmp_limit.interval_ns = HOUR_NS;
	expect(&f, big(family), HEADROOM, MTU - OVERHEAD);
	for (int i = 0; i < 100; i++)
		expect(&f, big(family), HEADROOM, 0);
	f.icmp_limit.interval_ns = 0;
	expect(&f, big(family), HEADROOM, MTU - OVERHEAD);
	destroy(&f);
}

/* Without a multicast group, each host gets its own copy of a flood. If the packet fits none of the
 * paths, the ICMP error reports the smallest MTU. */
static void test_a_flood_that_no_path_takes_tells_the_least_of_them(uint8_t family)
{
	struct xg_forwarder f = make();
	struct recipe s = big(family);
	uint8_t bytes[FRAME_MAX], *block;
	struct xg_frame frame;

	s.client = 999;
	flood_list = (struct xg_flood){ .group = XG_NO_TEMPLATE, .copies = 3,
					.to = { TO_2, FLOOD, TO_3_TAGGED } };
	templates[FLOOD].mtu = MTU - 100;
	expect(&f, s, HEADROOM, MTU - 100 - OVERHEAD);
	templates[TO_3_TAGGED].mtu = MTU + 200;	/* One path fits, so no error is sent. */
	frame = place(bytes, build_whole(&s, bytes), HEADROOM, &block);
	assert(xg_forward_burst(&f, &frame, 1) == 0);
	assert(frame.result.verdict == XG_COUNT_miss_flooded);
	free(block);
	destroy(&f);
}

/* A misdirected tunnel packet that is too big to flood gets no ICMP error, because the frame came
 * from a peer and not from the direction of the client. */
static void test_the_sender_of_what_came_out_of_a_tunnel_is_not_told(uint8_t family)
{
	struct xg_forwarder f = make();
	struct xg_template to_us = template_to(1, 0, UINT16_MAX, 0);
	uint8_t inner[FRAME_MAX], bytes[FRAME_MAX + XG_TEMPLATE_BYTES], *block;
	struct recipe s = big(family);
	uint32_t len = build_whole(&s, inner) - XG_ETH_LEN, outer_len;
	struct xg_packet packet = { .family = family, .ip_len = (uint16_t)len };
	struct xg_frame frame;

	f.tunnel_port_be = XG_BE16(0x17c1);
	memcpy(f.address_be, "\0\0\0\0\0\0\0\0\0\0\xff\xff\x0a\0\0\x01", 16);
	outer_len = xg_template_apply(bytes, bytes + sizeof(bytes), &to_us, &packet, 0, XG_NO_SUM);
	memcpy(bytes + outer_len, inner + XG_ETH_LEN, len);
	frame = place(bytes, outer_len + len, HEADROOM, &block);
	assert(xg_forward_burst(&f, &frame, 1) == 0);
	assert(frame.result.verdict == XG_COUNT_too_big);
	assert_untouched(&frame, block, bytes, outer_len + len);
	free(block);
	destroy(&f);
}

int main(void)
{
	for (uint8_t family = 4; family <= 6; family += 2) {
		test_the_sender_is_told_whatever_the_headroom_and_the_tags(family);
		test_above_the_budget_no_sender_is_told(family);
		test_a_flood_that_no_path_takes_tells_the_least_of_them(family);
		test_the_sender_of_what_came_out_of_a_tunnel_is_not_told(family);
	}
	test_the_answer_gets_the_tag_that_the_nic_took_off(4);
	test_the_answer_gets_the_tag_that_the_nic_took_off(6);
	test_paths_that_are_too_small_to_tell_of();
	puts("ok");
	return 0;
}
