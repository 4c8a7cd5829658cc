/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Redirects a client's frames into a veth, whose peer then receives them without an skb, as it
 * would from a NIC.
 */
#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#define CLIENT_IFINDEX 100 /* This must match library/udp_host.py. */

SEC("xdp")
int bench_wire(struct xdp_md *ctx)
{
	return bpf_redirect(CLIENT_IFINDEX, 0);
}

char LICENSE[] SEC("license") = "Dual BSD/GPL";
