/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Parses multi-buffer (jumbo) frames, whose IP length exceeds their first buffer.
 *
 * Ordinary frames cost nothing extra, because further buffers are considered only if a frame
 * appears truncated. The headers are read from the first buffer, but not every driver puts them
 * there: mlx5 with striding RQ leaves the first buffer empty above an MTU of 3498
 * (mlx5e_skb_from_cqe_mpwrq_nonlinear(), Linux 6.18). Linux 6.18 has bpf_xdp_pull_data() to move
 * the headers into that buffer. For older kernels, see docs/reference/hosts.md.
 */
#ifndef XG_BPF_MULTI_BUFFER_H
#define XG_BPF_MULTI_BUFFER_H

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "packet/kfunc_calls.h"
#include "packet/packet_parse.h"

/* The number of bytes that are pulled into the first buffer. It covers the outer and inner headers,
 * including IPv6 extension headers. */
#define HEADERS_MAX 256u

XG_KFUNC(int, bpf_xdp_pull_data, struct xdp_md *ctx, __u32 len);

/* Pulls the headers into the first buffer, if the kernel can. Returns whether they extended beyond
 * that buffer, unless the attempt failed. */
static __always_inline int pull_headers(struct xdp_md *ctx)
{
	__u32 len = (__u32)bpf_xdp_get_buff_len(ctx);
	__u32 first = xg_distance((void *)(long)ctx->data, (void *)(long)ctx->data_end);

	if (len > HEADERS_MAX)
		len = HEADERS_MAX;
	return first < len && bpf_xdp_pull_data(ctx, len) == 0;
}

/* Retries parsing a frame that appeared truncated, taking its further buffers into account. If the
 * frame really is truncated, `packet` stays unchanged. The function is global so that the verifier
 * checks it once. */
__noinline int parse_multi_buffer(struct xdp_md *ctx, struct xg_packet *packet)
{
	void *data, *end;
	int was_pulled;

	if (!packet)
		return XG_PARSE_TRUNCATED;
	was_pulled = pull_headers(ctx);
	data = (void *)(long)ctx->data;
	end = (void *)(long)ctx->data_end;
	packet->beyond = (__u32)(bpf_xdp_get_buff_len(ctx) - xg_distance(data, end));
	return packet->beyond || was_pulled ? xg_parse_first_buffer(data, end, packet) :
					     XG_PARSE_TRUNCATED;
}

#endif
