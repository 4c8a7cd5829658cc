/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Redirects every frame to our AF_XDP loop without a lookup, as testpmd's XDP program does.
 *
 * The note names the first template, which is that of the only other host.
 */
#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "bpf/lib/xsk_redirect.h"

SEC("xdp.frags")
int bench_to_loop(struct xdp_md *ctx)
{
	struct xg_packet packet = {};

	if (xg_parse_frame((void *)(long)ctx->data, (void *)(long)ctx->data_end, &packet))
		return XDP_DROP;
	return redirect_stray(ctx, &packet, 0, 0) ? XDP_REDIRECT : XDP_DROP;
}

char LICENSE[] SEC("license") = "Dual BSD/GPL";
