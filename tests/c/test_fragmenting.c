// SPDX-License-Identifier: BSD-2-Clause
/*
 * Tests that a packet that exceeds the path MTU is sent as fragments or pieces that reassemble.
 */
#include "forward_world.h"

#include <stdio.h>

#include "packet/fragmenting.h"
#include "packet/loop_note.h"

#define OVERHEAD (GUE_IPV4_LEN - XG_ETH_LEN)

/* Allocates an IPv4 packet of the exact size, with IP options of each kind. */
static uint8_t *packet_of(uint32_t header_len, uint32_t payload, uint32_t flags)
{
	static const uint8_t options[40] = { 0x94, 4, 0, 0, 7, 7, 4, 0, 0, 0, 0, 1, 0x88, 4, 9, 9 };
	uint8_t *ip = calloc(1, header_len + payload);
	uint32_t sum;

	ip[0] = (uint8_t)(0x40 | header_len / 4);
	put_be16(ip + 2, header_len + payload);
	put_be16(ip + 4, 0x1234);
	put_be16(ip + 6, flags);
	ip[8] = 64;
	ip[9] = XG_PROTO_UDP;
	ip[12] = 10;
	memcpy(ip + 16, &services[0].vip_be[3], 4);
	memcpy(ip + XG_IPV4_LEN, options, header_len - XG_IPV4_LEN);
	for (uint32_t i = 0; i < payload; i++)
		ip[header_len + i] = (uint8_t)(i * 11 + i / 256);
	sum = (uint16_t)~xg_sum_bytes(ip, header_len);
	put_be16(ip + 10, sum);
	return ip;
}

/* Fragments the packet and reassembles it. Returns the number of fragments. */
static uint32_t cut(const uint8_t *ip, uint32_t mtu)
{
	struct xg_packet packet = { .l3_offset = 0 };
	uint32_t header_len = (ip[0] & 15) * 4u, fragments, at = 0, payload;
	uint32_t flags = (uint32_t)ip[6] << 8 | ip[7];
	const uint8_t *id = ip + 4;
	uint8_t *whole;

	xg_parse_ipv4(ip, ip + ((uint32_t)ip[2] << 8 | ip[3]), &packet);
	payload = packet.ip_len - header_len;
	/* For UDP with DF set, the UDP checksum serves as the fragments' identification. */
	if (ip[9] == XG_PROTO_UDP && (flags & XG_IPV4_DF)) {
		flags &= ~XG_IPV4_DF;
		id = ip + header_len + 6;
	}
	fragments = xg_fragment_count(ip, ip + packet.ip_len, &packet, mtu);
	whole = calloc(1, payload + 1);
	for (uint32_t n = 0; n < fragments && fragments > 1; n++) {
		uint8_t *fragment = malloc(mtu);
		uint32_t len = xg_write_fragment(fragment, ip, &packet, mtu, n);
		uint32_t said = (uint32_t)fragment[6] << 8 | fragment[7];
		int is_last = n + 1 == fragments;

		assert(len <= mtu && len == ((uint32_t)fragment[2] << 8 | fragment[3]));
		assert(len > header_len && (is_last || (len - header_len) % 8 == 0));
		assert(xg_sum_bytes(fragment, header_len) == xg_sum_bytes(ip, header_len));
		assert((said & 0x1fff) * 8 == (flags & 0x1fff) * 8 + at);
		assert((said & 0xe000) == ((flags & 0xe000) | (is_last ? 0 : 0x2000)));
		assert(memcmp(fragment, ip, 2) == 0 && memcmp(fragment + 4, id, 2) == 0);
		assert(memcmp(fragment + 8, ip + 8, 2) == 0);
		assert(memcmp(fragment + 12, ip + 12, 8) == 0);
		memcpy(whole + at, fragment + header_len, len - header_len);
		at += len - header_len;
		free(fragment);
	}
	if (fragments > 1)
		assert(at == payload && memcmp(whole, ip + header_len, payload) == 0);
	free(whole);
	return fragments;
}

static void test_fragments_of_any_length_and_mtu_add_up(void)
{
	for (uint32_t header = 20; header <= 60; header += 4)
		for (uint32_t payload = 0; payload < 700; payload++) {
			uint8_t *ip = packet_of(header, payload, payload % 3 ? 0 : 0x2005);

			for (uint32_t mtu = XG_FRAGMENT_MTU_MIN; mtu < 700; mtu += 13)
				assert((cut(ip, mtu) == 1) == (header + payload <= mtu));
			assert(cut(ip, header + payload) == 1);
			free(ip);
		}
}

static void test_what_may_not_be_cut_is_not(void)
{
	uint8_t *ip = packet_of(20, 1400, 0x4000);

	assert(cut(ip, 1000) == 2);	/* DF is ignored for UDP. */
	ip[9] = XG_PROTO_TCP;
	assert(cut(ip, 1000) == 0);
	ip[6] = 0;
	assert(cut(ip, 1000) == 2 && cut(ip, XG_FRAGMENT_MTU_MIN) == 14);
	assert(cut(ip, XG_FRAGMENT_MTU_MIN - 1) == 0);
	put_be16(ip + 6, 0x1fff - 1400 / 8);	/* The packet ends at the largest valid offset. */
	assert(cut(ip, 1000) == 2);
	put_be16(ip + 6, 0x1fff);
	assert(cut(ip, 1000) == 0);
	free(ip);
	ip = packet_of(20, 104 * XG_FRAGMENTS_MAX, 0);
	assert(cut(ip, XG_FRAGMENT_MTU_MIN) == XG_FRAGMENTS_MAX);
	free(ip);
	ip = packet_of(20, 104 * XG_FRAGMENTS_MAX + 1, 0);
	assert(cut(ip, XG_FRAGMENT_MTU_MIN) == 0);
	free(ip);
}

/* In IPv6, only UDP datagrams are fragmented. */
static void test_datagrams_over_ipv6_add_up(void)
{
	for (uint32_t payload = 8; payload < 1500; payload++) {
		uint8_t *ip = calloc(1, XG_IPV6_LEN + payload), *whole = calloc(1, payload);
		struct xg_packet packet = { .l3_offset = 0 };
		uint32_t count, at = 0, mtu = XG_FRAGMENT_MTU_MIN + payload % 700;

		ip[0] = 0x60;
		put_be16(ip + 4, payload);
		ip[6] = XG_PROTO_UDP;
		for (uint32_t i = 0; i < payload; i++)
			ip[XG_IPV6_LEN + i] = (uint8_t)(i * 11 + i / 256);
		assert(xg_parse_either(ip, ip + XG_IPV6_LEN + payload, &packet) == XG_PARSE_OK);
		count = xg_fragment_count(ip, ip + packet.ip_len, &packet, mtu);
		assert((count == 1) == (packet.ip_len <= mtu));
		for (uint32_t n = 0; n < count && count > 1; n++) {
			uint8_t *fragment = malloc(mtu);
			uint32_t len = xg_write_fragment(fragment, ip, &packet, mtu, n);
			uint32_t place = (uint32_t)fragment[42] << 8 | fragment[43];

			assert(len <= mtu && len == XG_IPV6_LEN + read_be16(fragment + 4));
			assert(place == (at | (n + 1 < count)));
			assert(fragment[6] == XG_IPV6_FRAGMENT && fragment[40] == XG_PROTO_UDP);
			memcpy(whole + at, fragment + 48, len - 48);
			at += len - 48;
			free(fragment);
		}
		if (count > 1)
			assert(at == payload && !memcmp(whole, ip + XG_IPV6_LEN, payload));
		ip[6] = packet.protocol = XG_PROTO_TCP;
		assert(xg_fragment_count(ip, ip + packet.ip_len, &packet, mtu) ==
		       (packet.ip_len <= mtu));
		free(whole);
		free(ip);
	}
}

static void test_only_copied_options_are_in_later_fragments(void)
{
	static const uint8_t kept[] = { 0x94, 4, 0, 0, 1, 1, 1, 1, 1, 1, 1, 1, 0x88, 4, 9, 9 };
	uint8_t *ip = packet_of(36, 1400, 0), fragment[1000];
	struct xg_packet packet = { .l3_offset = 0 };

	xg_parse_ipv4(ip, ip + 1436, &packet);
	xg_write_fragment(fragment, ip, &packet, 1000, 0);
	assert(memcmp(fragment + 20, ip + 20, 16) == 0);
	xg_write_fragment(fragment, ip, &packet, 1000, 1);
	assert(memcmp(fragment + 20, kept, 16) == 0);
	ip[10] ^= 1;	/* A corrupt header checksum must stay corrupt in the fragments. */
	xg_write_fragment(fragment, ip, &packet, 1000, 1);
	assert(xg_sum_bytes(fragment, 36) != 0xffff);
	for (uint32_t length = 0; length < 256; length++) {	/* Try malformed option lengths. */
		ip[21] = (uint8_t)length;
		xg_write_fragment(fragment, ip, &packet, 1000, 1);
	}
	free(ip);
}

/* A later fragment is forwarded by the header offsets and ports in the XDP program's note. */
static void test_a_note_says_where_a_fragment_goes(uint32_t payload, uint32_t fragments)
{
	struct xg_forwarder f = make();
	struct xg_note note = { .template_index = TO_2, .source_port_be = 0x3412,
				.destination_port_be = 0x5000,
				.ethertype_be = XG_BE16(XG_NOTE_ETHERTYPE) };
	uint8_t *ip = packet_of(20, payload, 0x2010), bytes[FRAME_MAX], *block;
	uint32_t len = XG_ETH_LEN + 20 + payload, sent = 0;
	uint16_t port = 0;
	struct xg_frame frame;

	f.reads_notes = f.can_fragment = 1;
	f.spare_frames = fragments;
	memcpy(bytes, &note, sizeof(note));
	memcpy(bytes + XG_ETH_LEN, ip, len - XG_ETH_LEN);
	frame = place(bytes, len, HEADROOM, &block);
	assert(xg_forward_burst(&f, &frame, 1) == 0);
	if (fragments == 0) {
		assert(frame.result.verdict == XG_COUNT_fragment_forwarded &&
		       frame.state.outer_len);
		assert_outer(frame.data, &templates[TO_2], 20 + payload, 0, 4, 0);
	} else {
		assert(frame.result.verdict == XG_COUNT_fragmented);
		assert(frame.result.fragments == fragments);
		assert(f.spare_frames == 0);
	}
	for (; frame.result.fragments; sent++) {
		uint8_t out[XG_TEMPLATE_BYTES + MTU];
		struct xg_frame fragment = { .data = out + XG_TEMPLATE_BYTES, .len = MTU,
					  .headroom = XG_TEMPLATE_BYTES };

		assert(xg_forward_fragment(&f, &frame, &fragment) == 0);
		assert(fragment.len - XG_ETH_LEN <= MTU);
		/* All fragments have the same outer source port, so they take the same path. */
		assert(!sent || port == read_be16(fragment.data + 34));
		port = (uint16_t)read_be16(fragment.data + 34);
		assert_outer(fragment.data, &templates[TO_2], fragment.len - GUE_IPV4_LEN, 0, 4, 0);
	}
	assert(sent == fragments && f.counters[XG_COUNT_fragments_sent] == fragments);
	free(block);
	if (fragments) {	/* If one frame is lacking, the whole packet is dropped. */
		frame = place(bytes, len, HEADROOM, &block);
		f.spare_frames = fragments - 1;
		assert(xg_forward_burst(&f, &frame, 1) == 0);
		assert(frame.result.verdict == XG_COUNT_fragment_no_frames);
		assert(!frame.result.fragments);
		assert_untouched(&frame, block, bytes, len);
		free(block);
	}
	free(ip);
	destroy(&f);
}

/* A note whose gap points at or beyond the frame's end names no packet. */
static void test_a_gap_beyond_the_frame_is_refused(uint16_t gap)
{
	const struct xg_note note = { .gap = gap, .ethertype_be = XG_BE16(XG_NOTE_ETHERTYPE) };
	uint8_t bytes[XG_ETH_LEN + 120] = { 0 }, *block;
	struct xg_forwarder f = make();
	struct xg_frame frame;

	f.reads_notes = 1;
	memcpy(bytes, &note, sizeof(note));
	frame = place(bytes, sizeof(bytes), HEADROOM, &block);
	assert(xg_forward_burst(&f, &frame, 1) == 0);
	assert(frame.result.verdict == XG_COUNT_overtaken);
	free(block);
	destroy(&f);
}

/* A note in a frame that comes straight from the router is ignored. */
static void test_a_note_counts_in_the_loop_only(void)
{
	struct xg_forwarder f = make();
	struct xg_note note = { .ethertype_be = XG_BE16(XG_NOTE_ETHERTYPE) };
	uint8_t *ip = packet_of(20, 100, 0), bytes[XG_ETH_LEN + 120], *block;
	struct xg_frame frame;

	memcpy(bytes, &note, sizeof(note));
	memcpy(bytes + XG_ETH_LEN, ip, 120);
	frame = place(bytes, sizeof(bytes), HEADROOM, &block);
	assert(xg_forward_burst(&f, &frame, 1) == 0);
	assert(frame.result.verdict == XG_COUNT_passed_not_ip);
	free(block);
	f.reads_notes = 1;
	/* A truncated frame must never be read beyond its end. */
	for (uint32_t len = XG_ETH_LEN; len < sizeof(bytes); len++) {
		frame = place(bytes, len, HEADROOM, &block);
		assert(xg_forward_burst(&f, &frame, 1) == 0);
		assert(frame.result.verdict == XG_COUNT_overtaken);
		free(block);
	}
	free(ip);
	destroy(&f);
}

/* Cuts a segment in a block of its exact size. Returns the number of pieces. */
static uint32_t cut_segment(struct xg_forwarder *f, const uint8_t *bytes, uint32_t len,
			    uint32_t header_len)
{
	const uint32_t mtu = templates[TO_2].mtu - OVERHEAD;
	uint32_t at = XG_ETH_LEN + header_len, count = 0;
	uint8_t *block;
	struct xg_frame frame = place(bytes, len, HEADROOM, &block);

	f->spare_frames = XG_FRAGMENTS_MAX;
	assert(xg_forward_burst(f, &frame, 1) == 0);
	for (; frame.result.fragments; count++) {
		uint8_t *out = malloc(GUE_IPV4_LEN + mtu);
		struct xg_frame piece = { .data = out + GUE_IPV4_LEN, .len = mtu,
					  .headroom = GUE_IPV4_LEN };
		uint32_t payload;

		assert(xg_forward_fragment(f, &frame, &piece) == 0);
		payload = piece.len - GUE_IPV4_LEN - header_len;
		assert(payload > 0 && at + payload <= len);
		assert(memcmp(piece.data + GUE_IPV4_LEN + header_len, bytes + at, payload) == 0);
		at += payload;
		free(out);
	}
	assert(!count || at == len);
	free(block);
	return count;
}

static void test_segments_of_any_length_are_cut_into_the_fewest_pieces(uint8_t family)
{
	const uint32_t header_len = (family == 4 ? XG_IPV4_LEN : XG_IPV6_LEN) + XG_TCP_LEN;
	struct xg_forwarder f = make();
	struct recipe s = tcp(family, OWNER_2, ACK);

	f.can_fragment = 1;
	for (s.payload = 1; s.payload < 300; s.payload++) {
		uint8_t bytes[FRAME_MAX];
		const uint32_t len = build(&s, bytes);

		bytes[XG_ETH_LEN + header_len - 8] = 0x50;	/* The data offset. */
		if (family == 4)
			bytes[XG_ETH_LEN + 6] = 0x40;	/* DF */
		for (uint32_t room = 0; room < s.payload; room++) {
			const uint32_t even = room & ~1u;
			const uint32_t count = even ? (s.payload + even - 1) / even : 0;

			templates[TO_2].mtu = (uint16_t)(OVERHEAD + header_len + room);
			assert(cut_segment(&f, bytes, len, header_len) ==
			       (count <= XG_FRAGMENTS_MAX ? count : 0));
		}
	}
	templates[TO_2].mtu = MTU;
	destroy(&f);
}

int main(void)
{
	test_fragments_of_any_length_and_mtu_add_up();
	test_what_may_not_be_cut_is_not();
	test_datagrams_over_ipv6_add_up();
	test_only_copied_options_are_in_later_fragments();
	test_a_note_says_where_a_fragment_goes(MTU - OVERHEAD - 20, 0);
	test_a_note_says_where_a_fragment_goes(MTU - OVERHEAD - 12, 2);
	test_a_note_says_where_a_fragment_goes(1800, 2);
	test_a_note_counts_in_the_loop_only();
	test_a_gap_beyond_the_frame_is_refused(120);
	test_a_gap_beyond_the_frame_is_refused(UINT16_MAX);
	test_segments_of_any_length_are_cut_into_the_fewest_pieces(4);
	test_segments_of_any_length_are_cut_into_the_fewest_pieces(6);
	puts("ok");
	return 0;
}
