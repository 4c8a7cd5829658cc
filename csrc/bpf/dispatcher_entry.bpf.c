/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Tail-calls the real XDP program through a program array.
 *
 * libxdp's dispatcher or the driver runs this entry program, which stays attached while the real
 * program is replaced. The kernel cannot replace an attached extension program, and some drivers
 * restart the NIC for a new program.
 */
#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

struct {
	__uint(type, BPF_MAP_TYPE_PROG_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, __u32);
} dispatched SEC(".maps");

/* If the array is empty, the host has no agent, and every frame is passed to the stack. */
SEC("xdp")
int xg_entry(struct xdp_md *ctx)
{
	bpf_tail_call(ctx, &dispatched, 0);
	return XDP_PASS;
}

char LICENSE[] SEC("license") = "Dual BSD/GPL";
