/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Defines the maps that the programs share. The loader creates each map once.
 */
#ifndef XG_BPF_MAPS_H
#define XG_BPF_MAPS_H

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "bpf/lib/clock.h"
#include "bpf/lib/ordering.h"
#include "packet/header_template.h"
#include "packet/map_layout.h"
#include "packet/stats.h"
#include "packet/xg_types.h"

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct xg_config);
} config SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, XG_SERVICE_BUCKETS);
	__type(key, __u32);
	__type(value, struct xg_service);
} services SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct xg_counters);
} counters SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_RINGBUF);
	__uint(max_entries, XG_SOCKET_RING_BYTES);
} socket_events SEC(".maps");

/* Hides a value's range from the compiler. Otherwise the compiler may specialize the following code
 * for each value, or compute a value before it is needed. Both optimizations need more registers
 * than BPF has. */
#define XG_BARRIER_VAR(x) __asm__ volatile("" : "+r"(x))

static __always_inline void add_to_counter(__u32 counter)
{
	__u32 zero = 0;
	struct xg_counters *counts = bpf_map_lookup_elem(&counters, &zero);
	__u64 index = counter;

	/* The barrier makes the bounds check and the array access use the same register, which the
	 * verifier of Linux 6.1 requires. */
	XG_BARRIER_VAR(index);
	if (counts && index < XG_CPU_COUNTERS)
		counts->of[index] += 1;
}

/* Counts an event on this CPU. Counters from XG_CPU_COUNTERS on need count_shared() instead. */
static __always_inline void count(enum xg_side_counter counter)
{
	add_to_counter(counter);
}

/* Counts a frame's final verdict. */
static __always_inline void count_verdict(enum xg_verdict verdict)
{
	add_to_counter(verdict);
}

/* Returns the service, or NULL. If the service exists, `index` is set to its array index. */
static __always_inline struct xg_service *search_service(const __u32 vip_be[4], __u16 port_be,
							 __u8 protocol, __u32 *index)
{
	*index = xg_service_hash(vip_be, port_be, protocol) & (XG_SERVICE_BUCKETS - 1);
	for (int i = 0; i < XG_SERVICE_PROBES; i++) {
		struct xg_service *service = bpf_map_lookup_elem(&services, index);
		union xg_service_tag tag;

		if (!service)
			return NULL;
		tag = xg_service_tag_of(service);
		if (!tag.used)
			return NULL;
		/* Both results depend on the tag, so that all later loads follow its load. */
		service = (void *)service + zero_after(tag.word);
		if (xg_service_is(service, tag, vip_be, port_be, protocol)) {
			*index += zero_after(tag.word);
			return service;
		}
		*index = (*index + 1) & (XG_SERVICE_BUCKETS - 1);
	}
	return NULL;
}

struct xg_address {
	__u32 be[4];
};

/* Returns the service's array index, or XG_SERVICE_BUCKETS if there is no such service. The
 * function is global so that the verifier checks the search once, not once for each path to it.
 * Compared with inlining, the call costs 12 ns per packet. */
__noinline __u32 service_index(const struct xg_address *vip, __u16 port_be, __u8 protocol)
{
	__u32 index;

	return vip && search_service(vip->be, port_be, protocol, &index) ? index :
									   XG_SERVICE_BUCKETS;
}

static __always_inline struct xg_service *service_at(const __u32 vip_be[4], __u16 port_be,
						     __u8 protocol)
{
	__u32 index = service_index((const struct xg_address *)vip_be, port_be, protocol);

	return bpf_map_lookup_elem(&services, &index);
}

static __always_inline struct xg_config *the_config(void)
{
	__u32 zero = 0;

	return bpf_map_lookup_elem(&config, &zero);
}

/* Returns the wake-up flags for submitting an event to `ring`. Most events cause no wake-up,
 * because the agent polls the rings in each iteration anyway. A wake-up for each session would cost
 * a busy host more than all of the agent's other work. */
static __always_inline __u64 wakeup_flags(const struct xg_config *cfg, void *ring, int is_urgent)
{
	if (is_urgent || bpf_ringbuf_query(ring, BPF_RB_AVAIL_DATA) > XG_RING_BYTES / 4)
		return BPF_RB_FORCE_WAKEUP;
	return cfg && cfg->is_prompt ? 0 : BPF_RB_NO_WAKEUP;
}

static __always_inline int agent_alive(const struct xg_config *cfg)
{
	/* The age may be negative, because the agent may write the heartbeat on another CPU after
	 * the clock is read. So the comparison is signed. */
	return (__s64)(monotonic_ns() - cfg->heartbeat_ns) < (__s64)XG_HEARTBEAT_LIMIT_NS;
}

struct cached_clock {
	__u64 jiffies;
	__u64 coarse_ns;
};

/* Each CPU has its own copy, so that a host's queues share no cache line for it. */
struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct cached_clock);
} cached_clock SEC(".maps");

/* Returns the coarse clock, at most one jiffy late. From Linux 6.10, the verifier turns the lookup
 * into a load (do_misc_fixups() in kernel/bpf/verifier.c). */
static __always_inline __u64 cached_coarse_ns(void)
{
	__u32 zero = 0;
	struct cached_clock *clock = bpf_map_lookup_elem(&cached_clock, &zero);
	const __u64 jiffies = current_jiffy();

	if (!clock)
		return 0;
	if (clock->jiffies != jiffies)
		*clock = (struct cached_clock){ jiffies, coarse_ns() };
	return clock->coarse_ns;
}

#endif
