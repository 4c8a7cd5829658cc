/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Reads the kernel's clocks. No other file calls the helpers for them.
 *
 * Each read of a monotonic clock is a helper call and two no-ops. A test sets the time by replacing
 * these three instructions with a load from a map (tests/kernel/bpf_clock.py). Unlike a flag, the
 * no-ops cost the agent nothing, because the verifier removes them (opt_remove_nops() in
 * kernel/bpf/verifier.c).
 */
#ifndef XG_BPF_CLOCK_H
#define XG_BPF_CLOCK_H

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#define READ_CLOCK(helper)						\
	({								\
		register __u64 result asm("r0");			\
									\
		asm volatile("call %1; goto +0; goto +0"		\
			     : "=r"(result)				\
			     : "i"(BPF_FUNC_##helper)			\
			     : "r1", "r2", "r3", "r4", "r5", "memory");	\
		result;							\
	})

static __always_inline __u64 monotonic_ns(void)
{
	return READ_CLOCK(ktime_get_ns);
}

/* Returns the monotonic time of the last timer tick, which is cheaper to read. */
static __always_inline __u64 coarse_ns(void)
{
	return READ_CLOCK(ktime_get_coarse_ns);
}

static __always_inline __u32 coarse_ms(void)
{
	return (__u32)(coarse_ns() / 1000000);
}

/* Returns a number that changes with each timer tick. The verifier turns this call into a load. */
static __always_inline __u64 current_jiffy(void)
{
	return bpf_jiffies64();
}

/* Returns the wall clock. It only dates events and decides nothing, so tests do not set it. */
static __always_inline __u64 tai_ns(void)
{
	return bpf_ktime_get_tai_ns();
}

#endif
