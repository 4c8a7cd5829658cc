// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only
/*
 * Builds the XDP program as it behaves on gve with the queue format GQI, where a frame starts at
 * byte 2 of its buffer. Neither a veth nor a test run can deliver such a frame.
 */
#include <linux/bpf.h>
#include <linux/errno.h>
#include <bpf/bpf_helpers.h>

#define HEADROOM 2	/* GVE_RX_PAD */
#define RESERVED 40	/* sizeof(struct xdp_frame) */

/* Applies the check of the kernel's helper. The program moves a frame's head at most once. */
static __always_inline long adjust_head(struct xdp_md *ctx, int delta)
{
	return HEADROOM + delta < RESERVED ? -EINVAL : bpf_xdp_adjust_head(ctx, delta);
}

#define bpf_xdp_adjust_head adjust_head
#include "bpf/redirect.bpf.c"
