/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Defines the maps of the hand-off (hand_off.h): its rules, its records and the takers' failures.
 */
#ifndef XG_BPF_HAND_OFF_MAPS_H
#define XG_BPF_HAND_OFF_MAPS_H

#include "bpf/lib/maps.h"
#include "packet/hand_off.h"

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct xg_hand_off);
} hand_off SEC(".maps");

static __always_inline struct xg_hand_off *hand_off_table(void)
{
	__u32 zero = 0;

	return bpf_map_lookup_elem(&hand_off, &zero);
}

static __always_inline int hands_off(void)
{
	struct xg_hand_off *table = hand_off_table();

	return table && table->is_on;
}

static __always_inline struct xg_hand_off_rule *hand_off_rule(__u32 slot)
{
	struct xg_hand_off *table = hand_off_table();

	return table ? &table->rules[XG_MASKED(slot, XG_SERVICES - 1)] : NULL;
}

/* ---- The records of recent hand-offs ---- */

/* A record is needed for one round trip, so this covers 300,000 hand-offs a second at 200 ms. */
#define HAND_OFF_RECORDS 65536
#define RECORD_LIFETIME_MS 60000

#define RECORD_TAKEN 0x01	/* This host is the taker. */
#define RECORD_REPLIED 0x02	/* The client has shown that it received the taker's reply. */
#define RECORD_RETRANSMITTED 0x04
#define RECORD_SUCCEEDED 0x08	/* The client has completed its handshake with the taker. */

/* Newer connections overwrite older ones. If two CPUs do so at once, a record may name the wrong
 * taker, which floods the packets that it gets. */
struct hand_off_record {
	__u32 tag;		/* The upper half of the session's keyed hash. */
	__u32 attempt;		/* The result of attempt_of(). */
	__u32 at_ms;		/* When the present taker was chosen. */
	__u16 host;		/* That taker. */
	__u8 tries;		/* The number of takers that were tried before it. */
	__u8 flags;		/* RECORD_* */
};

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, HAND_OFF_RECORDS);
	__type(key, __u32);
	__type(value, struct hand_off_record);
} hand_off_records SEC(".maps");

static __always_inline __u32 age_ms(const struct hand_off_record *record)
{
	return coarse_ms() - record->at_ms;
}

static __always_inline struct hand_off_record *record_slot(__u64 hash)
{
	__u32 index = (__u32)hash & (HAND_OFF_RECORDS - 1);

	return bpf_map_lookup_elem(&hand_off_records, &index);
}

static __always_inline struct hand_off_record *record_of(__u64 hash)
{
	struct hand_off_record *record = record_slot(hash);

	return record && record->tag == hash >> 32 ? record : NULL;
}

static __always_inline struct hand_off_record *new_record(__u64 hash, __u32 attempt, __u8 flags)
{
	struct hand_off_record *record = record_slot(hash);

	if (record)
		*record = (struct hand_off_record){
			.tag = hash >> 32, .attempt = attempt, .at_ms = coarse_ms(), .flags = flags
		};
	return record;
}

static __always_inline void forget_record(__u64 hash)
{
	struct hand_off_record *record = record_of(hash);

	if (record)
		record->tag = ~record->tag;
}

/* Returns the record of a connection that this host has handed off within `lifetime_ms`. */
static __always_inline struct hand_off_record *sent_record(__u64 hash, __u32 lifetime_ms)
{
	struct hand_off_record *record = record_of(hash);

	return record && !(record->flags & RECORD_TAKEN) && age_ms(record) < lifetime_ms ? record :
											   NULL;
}

/* Returns whether this host has recently taken the connection from another one. */
static __always_inline int was_taken(__u64 hash)
{
	struct hand_off_record *record = record_of(hash);

	return record && (record->flags & RECORD_TAKEN) && age_ms(record) < RECORD_LIFETIME_MS;
}

/* ---- The takers' failures ---- */

#define FAILING_TAKERS 1024
/* Failures expire after this time without another one, so that stray SYNs do not add up. */
#define FAILURES_LIFETIME_NS 10000000000ull

struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, FAILING_TAKERS);
	__type(key, struct xg_taker_key);
	__type(value, struct xg_taker_failures);
} taker_failures SEC(".maps");

/* Counts a hand-off against its taker. The function is global so that its stack frame is not part
 * of its caller's. */
__noinline int count_failure(__u32 slot, __u32 host)
{
	struct xg_taker_key key = { .slot = (__u16)slot, .host = (__u16)host };
	struct xg_taker_failures *found = bpf_map_lookup_elem(&taker_failures, &key);
	__u64 now = coarse_ns();
	struct xg_taker_failures first = { .first_ns = now, .last_ns = now, .count = 1 };

	if (!found)
		return (int)bpf_map_update_elem(&taker_failures, &key, &first, BPF_NOEXIST);
	if (!found->count || (__s64)(now - found->last_ns) > (__s64)FAILURES_LIFETIME_NS) {
		*found = first;
		return 0;
	}
	found->last_ns = now;
	found->count++;
	return 0;
}

/* The entry stays until the agent deletes it, because a deletion would take a lock. */
static __always_inline void clear_failures(__u32 slot, __u32 host)
{
	struct xg_taker_key key = { .slot = (__u16)slot, .host = (__u16)host };
	struct xg_taker_failures *found = bpf_map_lookup_elem(&taker_failures, &key);

	if (found)
		found->count = 0;
}

#endif
