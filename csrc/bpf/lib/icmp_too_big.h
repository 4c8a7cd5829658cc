/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Turns a frame that exceeds its path MTU into an ICMP error for its sender, where that is allowed.
 */
#ifndef XG_BPF_ICMP_TOO_BIG_H
#define XG_BPF_ICMP_TOO_BIG_H

#include "bpf/lib/rate_limits.h"
#include "bpf/lib/session_maps.h"
#include "packet/too_big.h"

/* Trims the frame to the `len` bytes of the ICMP error. A multi-buffer frame is not trimmed, and
 * its receiver ignores the extra bytes as padding. Trimming would free the frame's extra buffers
 * and so hit a kernel bug: generic XDP frees them as the wrong kind of page
 * (bpf_xdp_frags_shrink_tail(), Linux 6.18 and 7.3). */
static __always_inline int trim_tail(struct xdp_md *ctx, __u32 len)
{
	__u32 first = xg_distance((void *)(long)ctx->data, (void *)(long)ctx->data_end);

	if (bpf_xdp_get_buff_len(ctx) > first)
		return 0;
	return (int)bpf_xdp_adjust_tail(ctx, (int)len - (int)first);
}

/* Rewrites the frame into an ICMP error and returns the verdict. `mtu` is the size in bytes of the
 * largest packet that the path carries. The function is global so that the verifier checks it once,
 * including its loops that copy the quoted bytes. */
__noinline enum xg_verdict reply_too_big(struct xdp_md *ctx, const struct xg_packet *packet,
					 __u32 mtu)
{
	struct xg_config *cfg = the_config();
	__u32 len;

	if (!packet)
		return XG_COUNT_too_big;
	mtu = xg_too_big_mtu((void *)(long)ctx->data, (void *)(long)ctx->data_end, packet, mtu);
	if (!mtu || !cfg || !rate_limit_allows(cfg, XG_LIMIT_TOO_BIG))
		return XG_COUNT_too_big;
	len = xg_too_big_write((void *)(long)ctx->data, (void *)(long)ctx->data_end, packet, mtu);
	if (!len || trim_tail(ctx, len))
		return XG_COUNT_too_big;
	return XG_COUNT_too_big_answered;
}

#endif
