/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * The traffic source and sinks of the forwarding benchmarks, and trivial baseline programs.
 *
 * `bench_send` runs in BPF_PROG_TEST_RUN with live frames: it writes a different session into each
 * frame and redirects the frame into a veth. If the kernel refuses live frames, xsk_sender.c sends
 * the same frames, using the same map. The sinks count the frames that come back to that veth.
 */
#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "sending.h"

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct sending);
} sending SEC(".maps");

/* The fields that a sink expects in a correctly forwarded frame. */
struct expected {
	__u8 destination[6];
	__u16 inner_offset;	/* The length of the outer headers, if the forwarder adds any. */
	__u32 vip_be;		/* The last 32 bits of the VIP. */
};

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct expected);
} expected SEC(".maps");

#define LOAD_TTL 64 /* This must match make_frame() of veth/link.py. */

#define SUNK_GOOD 0
#define SUNK_OTHER 1

struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, 2);
	__type(key, __u32);
	__type(value, __u64);
} sunk SEC(".maps");

/* Times the return of a backlog's last frame (bench/veth/backlog.py). */
struct backlog {
	__u64 missing;
	__u64 completed_at_ns;
};

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct backlog);
} backlog SEC(".maps");

static __always_inline int sink(int good)
{
	__u32 zero = 0;
	struct backlog *b = bpf_map_lookup_elem(&backlog, &zero);
	__u32 which = good ? SUNK_GOOD : SUNK_OTHER;
	__u64 *value = bpf_map_lookup_elem(&sunk, &which);

	if (value)
		*value += 1;
	if (good && b && b->missing && !--b->missing)
		b->completed_at_ns = bpf_ktime_get_ns();
	return XDP_DROP;
}

SEC("xdp")
int bench_send(struct xdp_md *ctx)
{
	void *data = (void *)(long)ctx->data;
	void *end = (void *)(long)ctx->data_end;
	__u32 zero = 0;
	struct sending *s = bpf_map_lookup_elem(&sending, &zero);

	if (!s || data + FRAME4_LEN > end)
		return XDP_ABORTED;
	if (data + FRAME6_LEN <= end)
		next_frame(s, data, FRAME6_LEN);
	else
		next_frame(s, data, FRAME4_LEN);
	return bpf_redirect(s->ifindex, 0);
}

/* The sink for forwarders that only swap the MAC addresses. */
SEC("xdp")
int bench_sink_plain(struct xdp_md *ctx)
{
	void *data = (void *)(long)ctx->data;
	void *end = (void *)(long)ctx->data_end;
	struct xg_eth *eth = data;
	struct xg_ipv4 *ip = data + XG_ETH_LEN;
	__u32 zero = 0;
	struct expected *want = bpf_map_lookup_elem(&expected, &zero);

	if (!want || data + FRAME4_LEN > end)
		return sink(0);
	if (eth->ethertype_be == XG_BE16(XG_ETHERTYPE_IPV6))
		return sink(((struct xg_ipv6 *)ip)->destination_be[3] == want->vip_be);
	return sink(*(__u32 *)eth->destination == *(__u32 *)want->destination &&
		    eth->ethertype_be == XG_BE16(XG_ETHERTYPE_IPV4) &&
		    ip->destination_be == want->vip_be);
}

/* The sink for forwarders that encapsulate, in any tunnel format. It checks the inner packet. */
SEC("xdp")
int bench_sink_tunnel(struct xdp_md *ctx)
{
	void *data = (void *)(long)ctx->data;
	void *end = (void *)(long)ctx->data_end;
	struct xg_eth *eth = data;
	__u32 zero = 0;
	struct expected *want = bpf_map_lookup_elem(&expected, &zero);
	struct xg_ipv4 *ip4;
	struct xg_ipv6 *ip6;

	if (!want || (void *)(eth + 1) > end)
		return sink(0);
	ip4 = data + (want->inner_offset & 0x7f);
	ip6 = (void *)ip4;
	if ((void *)(ip6 + 1) > end || *(__u32 *)eth->destination != *(__u32 *)want->destination)
		return sink(0);
	if (ip4->version_ihl >> 4 == 6)
		return sink(ip6->destination_be[3] == want->vip_be);
	return sink(ip4->version_ihl == 0x45 && ip4->destination_be == want->vip_be);
}

/* The sink of bench/nic. It counts the load, with or without outer headers, and passes all else to
 * the stack: the host's own traffic, and the samples, which have another TTL. */
SEC("xdp")
int bench_sink_load(struct xdp_md *ctx)
{
	void *data = (void *)(long)ctx->data;
	void *end = (void *)(long)ctx->data_end;
	struct xg_eth *eth = data;
	__u32 zero = 0;
	struct expected *want = bpf_map_lookup_elem(&expected, &zero);
	struct xg_ipv4 *ip;

	if (!want || (void *)(eth + 1) > end)
		return XDP_PASS;
	ip = data + (want->inner_offset & 0x7f);
	if ((void *)(ip + 1) > end || ip->version_ihl != 0x45 || ip->ttl != LOAD_TTL ||
	    ip->destination_be != want->vip_be ||
	    *(__u32 *)(eth->destination + 2) != *(__u32 *)(want->destination + 2))
		return XDP_PASS;
	return sink(1);
}

/* The baseline for forwarding in XDP. It reads one cache line of the frame and nothing else. */
SEC("xdp")
int bench_macswap(struct xdp_md *ctx)
{
	void *data = (void *)(long)ctx->data;
	void *end = (void *)(long)ctx->data_end;
	struct xg_eth *eth = data;
	__u8 source[6];

	if ((void *)(eth + 1) > end)
		return XDP_DROP;
	__builtin_memcpy(source, eth->source, 6);
	__builtin_memcpy(eth->source, eth->destination, 6);
	__builtin_memcpy(eth->destination, source, 6);
	return XDP_TX;
}

/* Leaves only the cost of the sender and the veth. */
SEC("xdp")
int bench_drop(struct xdp_md *ctx)
{
	return XDP_DROP;
}

/* The baseline for passing the host's own traffic to the stack. */
SEC("xdp")
int bench_pass(struct xdp_md *ctx)
{
	return XDP_PASS;
}

char LICENSE[] SEC("license") = "Dual BSD/GPL";
