/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Defines the maps that mark the local sessions whose packets were forwarded by another host.
 *
 * Without forwarding, that host would have reset these sessions. Only strays are marked, so other
 * packets cost nothing extra.
 */
#ifndef XG_BPF_STRAY_MAPS_H
#define XG_BPF_STRAY_MAPS_H

#include <bpf/bpf_endian.h>

#include "bpf/lib/maps.h"

/* The most sessions that are marked at once. Memory is allocated on demand. */
#define STRAYED_MAX 262144
/* The number of counters in `strayed_ports`. The low bits of a client's port select its counter. */
#define STRAYED_PORTS 1024
/* The size of the `anomalies` ring buffer, which holds about 10,900 events. The agent is woken when
 * the ring is half full. */
#define ANOMALY_RING_BYTES (1 << 19)
/* The most changes of the forwarding host that are reported for one session. A router that balances
 * per packet would otherwise cause an event for nearly every packet. */
#define MOVES_MAX 16

struct strayed {
	__u64 since_ns;		/* The time of the first stray (CLOCK_TAI). */
	__u16 host;		/* The host that forwards the session's packets. */
	__u16 moves;		/* The number of times that the forwarding host has changed. */
	__u32 is_disowned; /* The client sent a reset without ACK, so it has no such connection. */
};

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, STRAYED_MAX);
	__type(key, struct xg_strayed_key);
	__type(value, struct strayed);
} strayed SEC(".maps");

/* The number of marked sessions for each group of client ports. If the count is 0 when a socket
 * closes, the lookup in `strayed` is skipped. That is the common case, and this small array stays
 * in the CPU cache. A count may be too high, because the agent occasionally removes a mark without
 * decrementing the count. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, STRAYED_PORTS);
	__type(key, __u32);
	__type(value, __u32);
} strayed_ports SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, XG_SERVICES);
	__type(key, __u32);
	__type(value, struct xg_outcomes);
} outcomes SEC(".maps");

/* When a client's SYN was last refused, for each service (CLOCK_MONOTONIC): the kernel answered it
 * with a reset, or it was handed off for lack of a listener. Other resets show nothing about the
 * server, because late segments of served clients get them. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, XG_SERVICES);
	__type(key, __u32);
	__type(value, __u64);
} refusals SEC(".maps");

static __always_inline void record_refusal(__u32 slot)
{
	__u64 *refused_at = bpf_map_lookup_elem(&refusals, &slot);

	if (refused_at)
		*refused_at = monotonic_ns();
}

/* Increments a field of a service's struct xg_outcomes. */
#define COUNT_OUTCOME(slot, field)                                                      \
	({                                                                              \
		__u32 slot_ = (slot);                                                   \
		struct xg_outcomes *counts_ = bpf_map_lookup_elem(&outcomes, &slot_);   \
		if (counts_)                                                            \
			__sync_fetch_and_add(&counts_->field, 1);                       \
	})

/* The events that the agent writes to its history, as struct xg_event with CLOCK_TAI times. */
struct {
	__uint(type, BPF_MAP_TYPE_RINGBUF);
	__uint(max_entries, ANOMALY_RING_BYTES);
} anomalies SEC(".maps");

static __always_inline void key_of(const struct xg_event *event, struct xg_strayed_key *key)
{
	__builtin_memcpy(key->address, event->address, sizeof(key->address));
	key->port_be = event->port_be;
	key->slot = event->slot;
	key->family = event->family;
}

static __always_inline __u32 *marks_at(const struct xg_strayed_key *key)
{
	__u32 index = bpf_ntohs(key->port_be) & (STRAYED_PORTS - 1);

	return bpf_map_lookup_elem(&strayed_ports, &index);
}

/* Adds `difference`, which is 1 or -1, to the number of marks for the client's port. */
static __always_inline void count_mark(const struct xg_strayed_key *key, __s32 difference)
{
	__u32 *marks = marks_at(key);

	if (marks)
		__sync_fetch_and_add(marks, difference);
}

static __always_inline struct strayed *mark_of(const struct xg_strayed_key *key)
{
	__u32 *marks = marks_at(key);

	return marks && *marks ? bpf_map_lookup_elem(&strayed, key) : NULL;
}

static __always_inline void record_anomaly(const struct xg_event *event)
{
	if (bpf_ringbuf_output(&anomalies, (void *)event, sizeof(*event),
			       wakeup_flags(NULL, &anomalies, 0)))
		count(XG_COUNT_odd_events_lost);
}

#endif
