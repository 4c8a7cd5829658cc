/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Defines the XDP program's maps, and implements the session lookup.
 */
#ifndef XG_BPF_SESSION_MAPS_H
#define XG_BPF_SESSION_MAPS_H

#include "bpf/lib/maps.h"
#include "packet/encapsulation.h"
#include "packet/reset_rules.h"
#include "packet/session_lookup.h"

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 2);		/* The loader sets the real size. */
	__type(key, __u32);
	__type(value, struct xg_bucket4);
} sessions4 SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 2);
	__type(key, __u32);
	__type(value, struct xg_bucket6);
} sessions6 SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, XG_OWNERS);
	__type(key, __u32);
	__type(value, struct xg_owner_state);
} owners SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, XG_TEMPLATES);
	__type(key, __u32);
	__type(value, struct xg_template);
} templates SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, XG_PEERS);
	__type(key, struct xg_peer_key);
	__type(value, struct xg_peer);
} peers SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_RINGBUF);
	__uint(max_entries, XG_RING_BYTES);
} packet_events SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_XSKMAP);
	__uint(max_entries, XG_QUEUES);
	__type(key, __u32);
	__type(value, __u32);
} xsks SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, XG_QUEUES);
	__type(key, __u32);
	__type(value, struct xg_queue);
} queues SEC(".maps");

/* Counts a rare event that has no counter for each CPU, and that no AF_XDP loop counts. */
static __always_inline void count_shared(enum xg_side_counter counter)
{
	__u32 zero = 0;
	struct xg_queue *queue = bpf_map_lookup_elem(&queues, &zero);

	if (queue)
		__sync_fetch_and_add(&queue->counters[counter], 1);
}

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct xg_stamp);
} stamp SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, XG_SERVICE_ROWS);
	__type(key, __u32);
	__type(value, struct xg_service_row);
} service_counts SEC(".maps");

static __always_inline struct xg_service_counts *counts_of(const struct xg_service *service)
{
	__u32 slot = service->slot, index = slot / XG_SERVICES_PER_ROW;
	struct xg_service_row *row = bpf_map_lookup_elem(&service_counts, &index);

	return row ? &row->of[XG_MASKED(slot, XG_SERVICES_PER_ROW - 1)] : NULL;
}

static __always_inline void count_stray(const struct xg_service *service)
{
	struct xg_service_counts *counts = counts_of(service);

	if (counts)
		counts->strays++;
}

static __always_inline void count_miss(const struct xg_service *service)
{
	struct xg_service_counts *counts = counts_of(service);

	if (counts)
		counts->misses++;
}

/* The result of a lookup in the session table. */
struct found {
	__u64 hash;
	__u64 meta;	/* The meta word of a valid entry, or 0. */
	__u16 template_index;	/* The owner's header template, or XG_NO_TEMPLATE. */
	__u16 owner;	/* The failed owner, if the session is lost. */
	__u16 lost;	/* That owner's XG_OWNER_* flags, or 0 if the session is not lost. */
};

static __always_inline struct xg_owner_state *owner_state(__u32 host)
{
	return bpf_map_lookup_elem(&owners, &host);
}

/* Loads an owner's state as one word. A copy of the struct would load each field by itself. */
static __always_inline struct xg_owner_state load_owner(const struct xg_owner_state *slot)
{
	__u64 word = XG_LOAD64(slot);
	struct xg_owner_state state;

	__builtin_memcpy(&state, &word, sizeof(state));
	return state;
}

/* Returns the header template of an active host, or else XG_NO_TEMPLATE. */
static __always_inline __u16 template_of_active(__u32 host)
{
	struct xg_owner_state *slot = owner_state(host), state;

	if (!slot || host == XG_HOST_UNOWNED)
		return XG_NO_TEMPLATE;
	state = load_owner(slot);
	return state.flags & XG_OWNER_ACTIVE ? state.template_index : XG_NO_TEMPLATE;
}

/* Stores a meta word in `found` if its owner's state shows that the entry is valid. */
static __always_inline void accept_if_valid(struct found *found, __u64 meta)
{
	struct xg_owner_state *slot, state;

	if (!meta)
		return;
	slot = owner_state(xg_meta_owner(meta));
	if (!slot)
		return;
	state = load_owner(slot);
	if (xg_meta_lost(meta, state)) {
		found->owner = xg_meta_owner(meta);
		found->lost = state.flags;
	}
	if (!xg_meta_valid(meta, state))
		return;
	found->meta = meta;
	found->template_index = state.template_index;
}

static __always_inline __u64 key4_of(const struct xg_packet *packet, __u16 slot)
{
	return (__u64)packet->source_be[3] | (__u64)packet->source_port_be << 32 |
	       (__u64)slot << 48;
}

static __always_inline void key6_of(const struct xg_packet *packet, __u16 slot, __u64 key[3])
{
	key[0] = packet->source_be[0] | (__u64)packet->source_be[1] << 32;
	key[1] = packet->source_be[2] | (__u64)packet->source_be[3] << 32;
	key[2] = packet->source_port_be | (__u64)slot << 16;
}

/* Returns the session table's header, which is element 0 of its array. */
static __always_inline struct xg_table_header *table_header(int family)
{
	struct xg_table_header *header;
	__u32 zero = 0;

	if (family == 4)
		return bpf_map_lookup_elem(&sessions4, &zero);
	header = bpf_map_lookup_elem(&sessions6, &zero);
	/* Without the barrier, the compiler merges the lookups in the two maps into one call, which
	 * the kernel does not inline. */
	XG_BARRIER_VAR(header);
	return header;
}

static __always_inline __u64 hash_with(const struct xg_table_header *header,
				       const struct xg_packet *packet, __u16 slot)
{
	__u64 key[3];

	if (packet->family == 4)
		return xg_hash4(header->hash_key, key4_of(packet, slot));
	key6_of(packet, slot, key);
	return xg_hash6(header->hash_key, key);
}

__noinline __u64 session_hash(const struct xg_packet *packet, __u16 slot)
{
	struct xg_table_header *header = packet ? table_header(packet->family) : NULL;

	return header ? hash_with(header, packet, slot) : 0;
}

/* Searches one bucket. Sets `overflows` if the session may be in its second bucket. */
static __always_inline __u64 probe4(__u32 bucket, __u64 key, __u32 check, int *overflows)
{
	__u32 element = bucket + 1;
	struct xg_bucket4 *b = bpf_map_lookup_elem(&sessions4, &element);

	*overflows = b ? xg_bucket4_overflows(b) : 0;
	return b ? xg_bucket4_find(b, key, check) : 0;
}

static __always_inline __u64 probe6(__u32 bucket, const __u64 key[3], __u32 check, int *overflows)
{
	__u32 element = bucket + 1;
	struct xg_bucket6 *b = bpf_map_lookup_elem(&sessions6, &element);

	*overflows = b ? xg_bucket6_overflows(b) : 0;
	return b ? xg_bucket6_find(b, key, check) : 0;
}

/* Loads a word to fetch its cache line, because BPF has no prefetch instruction. */
static __always_inline void prefetch(const void *line)
{
	if (line)
		(void)XG_LOAD64(line);
}

/* Returns the session's second bucket. The barrier keeps the compiler from computing it before it
 * is needed, since most sessions are in their first bucket. */
static __always_inline __u32 second_bucket(__u64 hash, const struct xg_table_header *header)
{
	XG_BARRIER_VAR(hash);
	return xg_hash_bucket2(hash, header->buckets);
}

/* Returns whether an entry has moved since `moves` was loaded: step 4 of session_lookup.h. */
static __always_inline int has_moved(const struct xg_table_header *header, __u64 moves)
{
	order_loads();
	return XG_LOAD64(&header->moves) != moves;
}

/* Each address family has its own function. If one call served both maps, the map lookup could not
 * be inlined. */
static __always_inline __u64 lookup4(const struct xg_table_header *header, __u64 hash, __u64 key,
				     const int both)
{
	__u32 check = xg_hash_check(hash);
	__u64 meta = 0, moves;
	int overflows;

	if (!header)
		return 0;
	for (int i = 0; i < XG_LOOKUP_TRIES; i++) {
		moves = XG_LOAD64(&header->moves);
		hash += zero_after(moves);
		meta = probe4(xg_hash_bucket1(hash, header->buckets), key, check, &overflows);
		if (!meta && (both || overflows))
			meta = probe4(second_bucket(hash, header), key, check, &overflows);
		if (meta || !has_moved(header, moves))
			break;
	}
	return meta;
}

static __always_inline __u64 lookup6(const struct xg_table_header *header, __u64 hash,
				     const __u64 key[3], const int both)
{
	__u32 check = xg_hash_check(hash);
	__u64 meta = 0, moves;
	int overflows;

	if (!header)
		return 0;
	for (int i = 0; i < XG_LOOKUP_TRIES; i++) {
		moves = XG_LOAD64(&header->moves);
		hash += zero_after(moves);
		meta = probe6(xg_hash_bucket1(hash, header->buckets), key, check, &overflows);
		if (!meta && (both || overflows))
			meta = probe6(second_bucket(hash, header), key, check, &overflows);
		if (meta || !has_moved(header, moves))
			break;
	}
	return meta;
}

/* Looks up the session with `found->hash`. It probes the first bucket, and then the second if the
 * first has overflowed or `both` is set. It retries if an entry was moved between the probes. */
static __always_inline void find_session_in(const struct xg_packet *packet, __u16 slot,
					    struct found *found, const int both)
{
	__u64 key[3];

	if (packet->family == 4) {
		accept_if_valid(found, lookup4(table_header(4), found->hash, key4_of(packet, slot),
					       both));
		return;
	}
	key6_of(packet, slot, key);
	accept_if_valid(found, lookup6(table_header(6), found->hash, key, both));
}

static __always_inline void find_session(const struct xg_packet *packet, __u16 slot,
					 struct found *found)
{
	find_session_in(packet, slot, found, 0);
}

/* Repeats the lookup that gave `found`, after all earlier loads, and returns whether its result is
 * still the same. The function is global so that the verifier checks it once. */
__noinline int is_still_current(const struct xg_packet *packet, const struct found *found,
				__u32 slot)
{
	struct found again = {};

	if (!packet || !found)
		return 0;
	again.hash = found->hash;
	order_loads();
	find_session_in(packet, (__u16)slot, &again, 1);
	return again.meta == found->meta && again.owner == found->owner &&
	       again.lost == found->lost;
}

#endif
