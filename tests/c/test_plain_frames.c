// SPDX-License-Identifier: BSD-2-Clause
/*
 * Tests that the path for plain frames gives the result of the handlers, which xg_explain() uses.
 */
#include "both_paths.h"

#include <stdio.h>

#define BURSTS 4000

static uint32_t below(uint32_t limit)
{
	return (uint32_t)random() % limit;
}

/* Builds a frame that is mostly plain. It may have one changed header byte, or be cut short. */
static uint32_t build_some(uint8_t *bytes)
{
	static const uint8_t flags[] = { SYN, SYN | ACK, XG_TCP_RST, XG_TCP_RST | ACK, 0 };
	const uint16_t client = below(16) ? (uint16_t)(1 + below(OWNERS_END)) : XG_HOST_UNOWNED;
	struct recipe s = tcp(below(2) ? 4 : 6, client, below(8) ? ACK : flags[below(5)]);
	uint32_t len;

	s.tags = below(4) ? 0 : (uint8_t)below(3);
	s.tos = (uint8_t)below(256);
	s.payload = (uint16_t)(below(8) ? below(40) : 1480 + below(60));
	s.padding = (uint8_t)below(3);
	if (!below(3))
		s.protocol = XG_PROTO_UDP, s.port = below(2) ? QUIC_PORT : 0;
	len = build(&s, bytes);
	if (s.protocol == XG_PROTO_UDP && s.payload >= 6 && !below(3))	/* A QUIC Initial. */
		memcpy(bytes + len - s.padding - s.payload, "\xc0\0\0\0\1\0", 6);
	if (!below(4))
		bytes[12 + below(60)] = below(2) ? 0 : (uint8_t)below(256);
	return below(32) ? len : below(len + 1);
}

static void test_both_paths_agree_on_random_bursts(void)
{
	static uint8_t bytes[XG_BURST][FRAME_MAX];
	struct xg_forwarder f = make();

	for (uint32_t done = 0; done < BURSTS; done++) {
		const uint32_t count = below(XG_BURST + 1);
		struct sample samples[XG_BURST];
		uint8_t choice[SETTINGS];

		for (uint32_t i = 0; i < SETTINGS; i++)
			choice[i] = (uint8_t)below(256);
		apply_settings(&f, choice);
		for (uint32_t i = 0; i < count; i++) {
			samples[i].bytes = bytes[i];
			samples[i].len = build_some(bytes[i]);
			samples[i].headroom = below(8) ? XG_TEMPLATE_BYTES : below(64);
			samples[i].beyond = below(8) ? 0 : below(200);
		}
		assert_paths_agree(&f, samples, count);
	}
	assert(f.counters[XG_COUNT_stray_forwarded] > BURSTS);
	assert(f.counters[XG_COUNT_miss_flooded] > BURSTS);
	destroy(&f);
}

int main(void)
{
	test_both_paths_agree_on_random_bursts();
	puts("ok");
	return 0;
}
