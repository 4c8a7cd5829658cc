/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Holds a copy of a packet while the tc program rewrites its skb into one piece after another.
 */
#ifndef XG_BPF_PACKET_BUFFERS_H
#define XG_BPF_PACKET_BUFFERS_H

#include "bpf/lib/merged.h"
#include "packet/cutting.h"

/* The CPUs share these buffers, because one for each CPU would take 40 MiB on a large server. */
#define PACKET_BUFFERS 16
#define PIECE_MASK 0x3fff		/* This is more than a jumbo frame holds. */
#define SUM_STEP 512			/* bpf_csum_diff() takes no more before Linux 6.13. */
#define PAST_L4_HEADER 64		/* Each transport header begins before this offset. */

struct packet_buffer {
	__u64 is_taken;
	union {
		struct {	/* for merged_datagrams.h, where `bytes` begin at the UDP header */
			__u8 ip[XG_IPV6_LEN];
			struct xg_udp udp;
			__u8 has_unsent;	/* The skb holds a complete, unsent frame. */
			__u8 keeps_checksum;
		};
		struct {	/* for cut_segments.h, where `bytes` begin at the IP header */
			__u8 headers[XG_CUT_HEADERS_MAX];
			struct xg_cut cut;
			__u32 payload_sum;
		};
	};
	/* The verifier requires room for the longest piece at the highest offset. */
	__u8 bytes[0x10000 + PIECE_MASK + 1] __attribute__((aligned(8)));
};

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, PACKET_BUFFERS);
	__type(key, __u32);
	__type(value, struct packet_buffer);
} packet_buffers SEC(".maps");

/* Returns a buffer that no other CPU uses, or NULL if all are in use. */
static __always_inline struct packet_buffer *take_buffer(void)
{
	const __u32 cpu = bpf_get_smp_processor_id();

	for (__u32 i = 0; i < PACKET_BUFFERS; i++) {
		__u32 index = (cpu + i) % PACKET_BUFFERS;
		struct packet_buffer *buffer = bpf_map_lookup_elem(&packet_buffers, &index);

		if (buffer && !__sync_lock_test_and_set(&buffer->is_taken, 1))
			return buffer;
	}
	return NULL;
}

/* An exchange is a full barrier, so the next CPU cannot write before this one has read. */
static __always_inline void release_buffer(struct packet_buffer *buffer)
{
	__sync_lock_test_and_set(&buffer->is_taken, 0);
}

/* Returns the one's-complement sum of `len` bytes, a multiple of 4, in host order. */
static __always_inline __u32 sum_of(void *data, __u32 len)
{
	return XG_BE16(xg_fold(bpf_csum_diff(NULL, 0, data, len, 0)));
}

/* The prefix of a v4-mapped address adds 0xffff, which is zero in one's complement. */
static __always_inline __u32 pseudo_header_sum(const struct xg_packet *packet, __u32 l4_len)
{
	return sum_of((void *)packet->source_be, 32) + l4_len + packet->protocol;
}

/* Returns the sum of up to SUM_STEP bytes of the buffer. The body of each loop over a buffer is a
 * global function, so that the verifier checks it only once. */
__noinline int sum_step(struct packet_buffer *buffer, __u32 at, __u32 len)
{
	__u64 whole = len >= SUM_STEP ? SUM_STEP : len & ~3u;
	const __u32 odd = len >= SUM_STEP ? 0 : len & 3;
	__u8 *start, last[4] = {};

	XG_BARRIER_VAR(whole);
	if (!buffer || whole > SUM_STEP)
		return 0;
	start = buffer->bytes + XG_MASKED(at, 0xffff);
	/* After a comparison of `whole + i`, Linux 6.12 would take `whole` for unbounded. */
	for (__u32 i = 0; i < 3; i++)
		if (i < odd)
			last[i] = start[whole + i];
	return sum_of(start, whole) + (last[0] << 8) + last[1] + (last[2] << 8);
}

/* Returns the one's-complement sum of `len` bytes of the buffer, in host order. */
__noinline int sum_bytes(struct packet_buffer *buffer, __u32 at, __u32 len)
{
	__u32 sum = 0;

	for (__u32 done = 0; done <= 0xffff && done < len; done += SUM_STEP)
		sum += sum_step(buffer, at + done, len - done);
	return xg_fold(sum);
}

/* Turns a merged skb into one that the kernel sends as it is. Returns 0 on success.
 *
 * bpf_skb_change_tail() ends the segmentation offload. The checksum offload has no helper, but it
 * ends when the skb's start is pulled past the L4 header (skb_postpull_rcsum()). Before Linux
 * 6.1.4, that is noticed only by the next pull. Older kernels then refuse any change of the length,
 * because the transport header is in front of the skb's start (__bpf_skb_min_len()). There, the
 * bytes are put back. */
static __always_inline long end_offloads(struct __sk_buff *skb)
{
	return bpf_skb_change_tail(skb, 4 * PAST_L4_HEADER, 0) ||
	       bpf_skb_adjust_room(skb, -PAST_L4_HEADER, BPF_ADJ_ROOM_NET, 0) ||
	       bpf_skb_adjust_room(skb, -PAST_L4_HEADER, BPF_ADJ_ROOM_NET, 0) ||
	       (bpf_skb_change_tail(skb, PAST_L4_HEADER, 0) &&
		bpf_skb_adjust_room(skb, 2 * PAST_L4_HEADER, BPF_ADJ_ROOM_NET, 0));
}

static __always_inline int is_checksum_partial(struct __sk_buff *skb,
					       const struct xg_packet *packet)
{
	return has_partial_checksum((void *)(long)skb->data, (void *)(long)skb->data_end, packet);
}

#endif
