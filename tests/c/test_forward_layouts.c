// SPDX-License-Identifier: BSD-2-Clause
/*
 * Tests that a stray's note gives the same outer headers as the forwarder, for each layout.
 */
#include "packet/loop_note.h"
#include "forward_world.h"

#include <stdio.h>

/* Builds TCP packet `number` of a burst. Some packets exceed the MTU once they are encapsulated. */
static uint32_t build_plain(int family, uint32_t number, uint8_t *bytes)
{
	struct recipe s = tcp(family, number & 1 ? OWNER_2 : OWNER_3, ACK);

	s.tos = (uint8_t)(number * 37);
	s.payload = (uint16_t)(number % 7 ? number * 13 % 300 : 1500 + number);
	s.padding = (uint8_t)(number % 5);
	return build(&s, bytes);
}

static void assert_alike(struct xg_forwarder *f, int family, uint32_t number)
{
	static uint8_t bytes[FRAME_MAX];
	uint32_t len = build_plain(family, number, bytes), index = number & 1 ? TO_2 : TO_3_TAGGED;
	struct xg_packet packet = {};
	struct xg_frame noted, whole;
	struct xg_stray_note note;
	uint8_t *blocks[2];

	for (uint32_t tags = number % 3; tags; tags--, len += XG_VLAN_LEN) {
		memmove(bytes + 16, bytes + 12, len - 12);
		memcpy(bytes + 12, "\x81\0\0\7", XG_VLAN_LEN);
	}
	noted = place(bytes, len, XG_TEMPLATE_BYTES, &blocks[0]);
	whole = place(bytes, len, XG_TEMPLATE_BYTES, &blocks[1]);
	assert(xg_forward_burst(f, &whole, 1) == 0);
	assert(xg_parse_frame(noted.data, noted.data + len, &packet) == XG_PARSE_OK);
	xg_note_stray(noted.data, noted.data + len, &packet, &templates[index], index, number & 2);
	memcpy(&note, noted.data, sizeof(note));
	if (whole.result.verdict == XG_COUNT_stray_forwarded) {
		assert(note.ethertype_be == XG_BE16(XG_STRAY_ETHERTYPE));
		assert(len + xg_encapsulate_noted(noted.data, note, templates) == whole.len);
		assert(!memcmp(noted.data + len - whole.len, whole.data, whole.len));
	} else {
		assert(!memcmp(noted.data, bytes, len));
	}
	free(blocks[0]);
	free(blocks[1]);
}

static void test_the_fast_path_writes_each_layout_as_the_slow_path_does(void)
{
	struct xg_forwarder f = make();

	for (uint32_t layout = 0; layout < LAYOUTS; layout++) {
		templates[TO_2] = template_of(layout);
		templates[TO_3_TAGGED] = template_of(LAYOUTS - 1 - layout);
		for (uint32_t number = 0; number < 128; number++)
			assert_alike(&f, number < 64 ? 4 : 6, number % 64);
	}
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
