/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Feeds the XDP program with the segments of many sessions, for bench/packet/host_packets.py.
 *
 * BPF_PROG_TEST_RUN does not restore the frame between repeats. So each run rewrites the whole
 * frame for the next session, and then tail-calls the measured program.
 */
#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "packet/packet_parse.h"
#include "session_order.h"

/* The length of every frame. It fits an encapsulated segment; a plain segment is padded to it. */
#define FRAME_LEN 104

struct feed {
	__u64 frame[FRAME_LEN / 8];
	__u32 ip_offset;	/* The offset of the client's IP header in `frame`. */
	__u32 first;		/* The index of the first session in `order`. */
	__u32 program;		/* The index in `measured` of the program to tail-call. */
	__u32 acked;		/* The bytes that each session acknowledges in this round. */
	__u32 next;
};

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct feed);
} feed SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_PROG_ARRAY);
	__uint(max_entries, 2);
	__type(key, __u32);
	__type(value, __u32);
} measured SEC(".maps");

static __always_inline int write_frame(struct xdp_md *ctx, const struct feed *f,
				       const struct session *session)
{
	__u64 *data = (void *)(long)ctx->data;
	void *end = (void *)(long)ctx->data_end;
	struct xg_ipv4 *ip = (void *)data + XG_MASKED(f->ip_offset, 0x3f);
	struct xg_tcp *tcp = (void *)(ip + 1);

	if ((void *)data + FRAME_LEN > end || (void *)(tcp + 1) > end)
		return -1;
	for (int i = 0; i < FRAME_LEN / 8; i++)
		data[i] = f->frame[i];
	ip->source_be = session->client_be;
	tcp->source_port_be = session->port_be;
	/* The product updates a session's mark when its ACK number crosses a 64 KiB boundary
	 * (csrc/bpf/lib/open_sockets.h). An offset that is derived from the port makes the sessions
	 * cross these boundaries in different rounds. */
	tcp->seq_be = tcp->ack_be = XG_BE32(session->port_be * 16 + f->acked);
	return 0;
}

SEC("xdp.frags")
int bench_feed(struct xdp_md *ctx)
{
	void *data = (void *)(long)ctx->data, *end = (void *)(long)ctx->data_end;
	int excess = (int)xg_distance(data, end) - FRAME_LEN;
	const struct session *session;
	__u32 index = 0;
	struct feed *f = bpf_map_lookup_elem(&feed, &index);

	if (!f || bpf_xdp_adjust_head(ctx, excess))
		return XDP_ABORTED;
	index = f->first + f->next++;
	session = bpf_map_lookup_elem(&order, &index);
	if (!session || write_frame(ctx, f, session))
		return XDP_ABORTED;
	bpf_tail_call(ctx, &measured, f->program);
	return XDP_ABORTED;
}

/* Stands in for the measured program, so that the cost of bench_feed() can be subtracted. */
SEC("xdp.frags")
int bench_nothing(struct xdp_md *ctx)
{
	return XDP_DROP;
}

char LICENSE[] SEC("license") = "Dual BSD/GPL";
