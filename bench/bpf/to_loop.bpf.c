/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Redirects every frame to our AF_XDP loop unread, as testpmd's XDP program does for testpmd.
 *
 * The loop still parses each frame, looks up its session and encapsulates it.
 */
#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "bpf/lib/xsk_redirect.h"

SEC("xdp.frags")
int bench_to_loop(struct xdp_md *ctx)
{
	return redirect_to_xsk(ctx) ? XDP_REDIRECT : XDP_DROP;
}

char LICENSE[] SEC("license") = "Dual BSD/GPL";
