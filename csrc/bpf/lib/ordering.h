/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Orders a BPF program's loads from the memory that the agent writes.
 *
 * The agent writes data first, and then publishes it with a release store of one word. A reader
 * must load that word before the data. x86-64 performs loads in program order. arm64 does not: its
 * JIT turns even a volatile load into a plain LDR, and a branch between two loads does not order
 * them. BPF has no fence, and no acquire load before Linux 6.15. So a reader has two means:
 *
 *   - An address dependency costs almost nothing. It exists by itself if the word is an index, such
 *     as a template's. Otherwise zero_after() creates one.
 *   - order_loads() is a full barrier, and is therefore used only on rare paths.
 *
 * A dependency in a pointer's offset survives only with CAP_PERFMON, which the agent needs anyway.
 * Without it, the verifier replaces a known offset with a constant (sanitize_ptr_alu() in
 * kernel/bpf/verifier.c).
 *
 * The build defines XG_WEAK_ORDER for every target except x86-64, where neither function adds an
 * instruction.
 */
#ifndef XG_BPF_ORDERING_H
#define XG_BPF_ORDERING_H

#include <linux/types.h>
#include <bpf/bpf_helpers.h>

/* Returns 0, computed from `loaded`. A load whose address includes the result is performed after
 * the load of `loaded`. */
static __always_inline __u64 zero_after(__u64 loaded)
{
#ifdef XG_WEAK_ORDER
	__asm__ volatile("%0 &= 0" : "+r"(loaded));
	return loaded;
#else
	return 0;
#endif
}

/* Orders all earlier loads before all later ones. The arm64 JIT makes an exchange fully ordered
 * (emit_lse_atomic() and emit_ll_sc_atomic() in arch/arm64/net/bpf_jit_comp.c). An atomic addition
 * whose result is unused would order nothing. */
static __always_inline void order_loads(void)
{
#ifdef XG_WEAK_ORDER
	volatile __u32 word = 0;

	(void)__sync_lock_test_and_set(&word, 0);
#endif
}

#endif
