/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Redirects every frame to the AF_XDP socket of its RX queue, and passes it if there is none.
 *
 * This is the program for AF_XDP sockets that are used without an agent.
 */
#include "bpf/lib/socket_map.h"

SEC("xdp")
int xg_to_socket(struct xdp_md *ctx)
{
	return bpf_redirect_map(&xsks, ctx->rx_queue_index, XDP_PASS);
}

char LICENSE[] SEC("license") = "Dual BSD/GPL";
