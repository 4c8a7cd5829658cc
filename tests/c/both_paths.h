/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Compares the path for plain frames with the general path, which xg_explain() always takes.
 */
#ifndef BOTH_PATHS_H
#define BOTH_PATHS_H

#include "same_frames.h"

#include "forward/explain.h"
#include "packet/hand_off.h"
#include "table/session_idle.h"
#include "table/session_scan.h"

#define SETTINGS 12	/* The number of bytes that select a forwarder's settings. */

struct sample {
	const uint8_t *bytes;
	uint32_t len, headroom, beyond;
};

static inline void apply_settings(struct xg_forwarder *f, const uint8_t choice[SETTINGS])
{
	static const uint16_t udp_flags[8] = {
		0, XG_SERVICE_OBSERVE, XG_SERVICE_DETECTS_QUIC, XG_SERVICE_CONNECTIONS, QUIC_FLAGS,
	};
	static const uint16_t indexes[XG_OWNERS] = {
		[OWNER_2] = TO_3_TAGGED, [NO_PATH] = XG_NO_TEMPLATE, [EMPTY_SLOT] = EMPTY,
	};
	static struct xg_hand_off draining = { .is_on = 1 };

	templates[TO_2] = template_of(choice[0] % LAYOUTS);
	templates[FLOOD] = template_of(choice[1] % LAYOUTS);
	f->encapsulation = templates[TO_2].encapsulation;
	f->kernel = choice[2] % (XG_KERNEL_AS_TABLE + 1);
	f->flood = choice[3] % 8 == 1 ? NULL : &flood_list;
	flood_list.group = choice[4] % 4 == 1 ? XG_NO_TEMPLATE : FLOOD;
	flood_list.copies = choice[5] % 4 == 1;
	f->tunnel_port_be = choice[6] % 8 == 1 ? XG_BE16(80) : 0;
	memcpy(f->address_be, services[0].vip_be, sizeof(f->address_be));
	f->template_indexes = choice[7] % 2 ? indexes : NULL;
	f->passes_syns = choice[8] % 2;
	f->hand_off = choice[9] % 4 == 1 ? &draining : NULL;
	f->can_fragment = choice[10] % 2;
	f->spare_frames = UINT32_MAX;
	for (struct xg_service *at = service_table; at < service_table + SERVICE_SLOTS; at++) {
		const uint16_t allowed = at->protocol == XG_PROTO_UDP ? 0xffff : XG_SERVICE_OBSERVE;

		draining.rules[at->slot % XG_SERVICES].refusal = XG_REFUSAL_DRAINING;
		if (at->port_be == XG_BE16(80))
			at->flags = udp_flags[choice[11] % 8] & allowed;
	}
}

/* Returns the entries that have survived, as a hash of their meta words, and restores the rest. */
static inline uint64_t expire(const struct xg_forwarder *f)
{
	uint64_t survivors = 0;

	for (int family = 4; family <= 6; family += 2) {
		struct xg_session_table *t = (void *)(family == 4 ? f->table4 : f->table6);
		__u64 cursor = 0, key[XG_KEY_WORDS_MAX], meta;
		struct xg_session_cold cold;

		xg_session_table_remove_idle(t, UINT32_MAX);
		while (xg_session_table_next_of_owner(t, &cursor, XG_SLOT_END, XG_OWNER_ANY, key,
						      &meta, &cold))
			survivors += xg_meta_check(meta);
		put_entries(t, family, family == 4 ? 1 : 3);
		xg_session_table_remove_idle(t, UINT32_MAX);
	}
	return survivors;
}

static inline struct xg_frame place_sample(const struct sample *sample, uint8_t **block)
{
	struct xg_frame frame = place(sample->bytes, sample->len, sample->headroom, block);

	frame.beyond = sample->beyond;
	return frame;
}

/* An explanation marks no entry. So the marks are compared with those of an AF_XDP loop's
 * forwarder, which takes the general path too. */
static inline void mark_by_general_path(struct xg_forwarder loop, const struct sample *sample)
{
	__u64 uncounted[XG_COUNTERS] = { 0 };
	uint8_t *block;
	struct xg_frame frame = place_sample(sample, &block);

	loop.cannot_pass = 1;
	loop.counters = uncounted;
	xg_forward_burst(&loop, &frame, 1);
	free(block);
}

/* Asserts that both paths give a burst the same verdicts, bytes, counts and marks. */
static inline void assert_paths_agree(struct xg_forwarder *f, const struct sample *samples,
				      uint32_t count)
{
	struct xg_frame burst[XG_BURST], explained[XG_BURST];
	uint8_t *blocks[XG_BURST][2];
	__u64 counts[XG_COUNTERS];
	struct xg_explanation steps;
	uint64_t survivors;

	memcpy(counts, f->counters, sizeof(counts));
	expire(f);
	for (uint32_t i = 0; i < count; i++) {
		burst[i] = place_sample(&samples[i], &blocks[i][0]);
		explained[i] = place_sample(&samples[i], &blocks[i][1]);
		xg_explain(f, &explained[i], XG_KERNEL_NOT_QUERIED, &steps);
		counts[explained[i].result.verdict]++;
		mark_by_general_path(*f, &samples[i]);
	}
	survivors = expire(f);
	assert(xg_forward_burst(f, burst, count) == 0);
	assert(expire(f) == survivors && !memcmp(counts, f->counters, sizeof(counts)));
	for (uint32_t i = 0; i < count; i++) {
		assert_same(&burst[i], &explained[i]);
		assert(!memcmp(blocks[i][0], blocks[i][1], samples[i].headroom + samples[i].len));
		free(blocks[i][0]);
		free(blocks[i][1]);
	}
}

#endif
