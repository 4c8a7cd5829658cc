/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Lets the XDP program detect that the frames which it passes do not reach the tc ingress program.
 *
 * An attached program need not run. Before Linux 6.6, any earlier filter can end the chain
 * (tcf_classify() in net/sched/cls_api.c), and a later program in libxdp's dispatcher may drop a
 * frame. So the XDP program records since when it has waited, and the tc program clears that time.
 * This needs no agent, and does not mistake a filter that lets these frames continue.
 *
 * In generic mode, the tc program runs directly after the XDP program. A flag for each CPU then
 * serves instead of a time, here and in merged.h.
 */
#ifndef XG_BPF_FILTER_WATCH_H
#define XG_BPF_FILTER_WATCH_H

#include "bpf/lib/merged.h"
#include "bpf/lib/session_maps.h"

/* A frame that the tc program has not received by then is taken for lost. It may first wait in a
 * batch of the driver, or in the backlog of an overloaded CPU. */
#define FILTER_TIMEOUT_NS 50000000ull
#define NOTE_RETRY_NS 1000000000ull	/* After a loss, a note is tried again this often. */
#define NOTE_DEVICES 32u
#define WAS_REFUSED 1ull

/* The time of the first note (oversized.h) since the tc program last received one, or 0. Its lowest
 * bit is WAS_REFUSED. The key is the receiving device's index modulo NOTE_DEVICES, because each
 * uplink has its own filters. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, NOTE_DEVICES);
	__type(key, __u32);
	__type(value, __u64);
} unconfirmed_notes SEC(".maps");

/* Records that a note is on its way, and returns true, unless the previous notes were lost. A retry
 * follows only a refusal, so that a client that rarely sends also gets its ICMP error. */
static __always_inline int expect_note(__u32 device)
{
	__u64 *first_ns = bpf_map_lookup_elem(&unconfirmed_notes, &device);
	__u64 since_ns, now_ns;

	if (!first_ns)
		return 0;
	since_ns = *(volatile __u64 *)first_ns;
	now_ns = monotonic_ns();
	if (!since_ns || ((since_ns & WAS_REFUSED) && now_ns >= since_ns + NOTE_RETRY_NS)) {
		*first_ns = now_ns & ~WAS_REFUSED;
		return 1;
	}
	if (now_ns < since_ns + FILTER_TIMEOUT_NS)
		return 1;
	/* The exchange fails if another CPU has just confirmed a note. */
	__sync_val_compare_and_swap(first_ns, since_ns, since_ns | WAS_REFUSED);
	count_shared(XG_COUNT_filter_missed);
	return 0;
}

static __always_inline void confirm_note(__u32 device)
{
	__u64 *first_ns = bpf_map_lookup_elem(&unconfirmed_notes, &device);

	if (first_ns)
		*first_ns = 0;
}

static __always_inline void expect_flood(struct generic_devices *devices)
{
	const __u64 since_ns = *(volatile __u64 *)&devices->flood_ns;

	if (!since_ns)
		devices->flood_ns = monotonic_ns();
	else if (monotonic_ns() >= since_ns + FILTER_TIMEOUT_NS)
		count_shared(XG_COUNT_filter_missed);
}

/* Records that a decapsulated packet is on its way to the stack. It needs the tc program on a
 * bridge (bridge.h), and as a flood on a veth, where TCP drops it unless its packet type is
 * corrected. XDP can do neither, so it only counts the fault. */
static __always_inline void expect_delivery(enum xg_verdict verdict)
{
	struct generic_devices *devices = the_generic_devices();
	struct merged_frame *frame;

	if (!devices)
		return;
	if (verdict == XG_COUNT_delivered_flood && devices->has_flooded_veth)
		expect_flood(devices);
	if (devices->bridges[0] && (frame = the_merged_frame()) && frame->is_decapsulated) {
		if (frame->is_awaited)
			count_shared(XG_COUNT_filter_missed);
		frame->is_awaited = 1;
	}
}

/* Any frame confirms a flood, because a decapsulated flood looks like any client's packet. */
static __always_inline void confirm_flood(struct generic_devices *devices)
{
	if (devices->flood_ns)
		devices->flood_ns = 0;
}

#endif
