/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Generates and paces the benchmark's frames, both for `bench_send` in BPF and for xsk_sender.c.
 */
#ifndef XG_SENDING_H
#define XG_SENDING_H

#include "packet/header_template.h"
#include "packet/packet_parse.h"

#ifndef __bpf__
#include <time.h>
#endif

#define FRAME4_LEN 60
#define FRAME6_LEN (XG_ETH_LEN + XG_IPV6_LEN + XG_TCP_LEN)
#define PORTS_PER_CLIENT 16
#define FIRST_PORT 1024
/* The maximum number of clock reads while waiting for one frame. This many reads take 25 us, which
 * is longer than the frame interval in any measurement. */
#define SPINS 1024
/* The maximum number of frames that a sender sends without a pause when it is behind schedule. That
 * is two batches of BPF_PROG_TEST_RUN with live frames, and fits in every RX ring that the
 * benchmarks use. */
#define CATCH_UP 512

/* The state of one sending thread. Each thread has its own, so no per-CPU counters are needed. */
struct sending {
	__u64 sent;
	__u64 interval_ns;	/* The time between two frames, or 0 to send at full speed. */
	__u64 due_ns;		/* The time at which the next frame may be sent. */
	__u32 ifindex;		/* The sender's end of the veth. */
	__u32 state;		/* The state of the random generator. Any value is valid. */
	/* The right shift that turns `state` into a session number: 32 - log2(sessions). */
	__u32 shift;
	__u32 first_client;	/* The last 32 bits of the first client's address, in host order. */
	/* The sum of the IPv4 header's 16-bit words, without source address and checksum. */
	__u32 ip_sum;
	/* If set, xsk_sender.c stops. The BPF sender is stopped by a signal instead. */
	__u32 stopping;
	__u8 frame[FRAME6_LEN];
	__u16 frame_len;	/* FRAME4_LEN or FRAME6_LEN, which also selects the IP version. */
};

#ifdef __bpf__
#define monotonic_ns bpf_ktime_get_ns
#else
XG_INLINE __u64 monotonic_ns(void)
{
	struct timespec now;

	clock_gettime(CLOCK_MONOTONIC, &now);
	return (__u64)now.tv_sec * 1000000000u + (__u64)now.tv_nsec;
}
#endif

/* Spins until the next frame is due. A backlog of more than CATCH_UP frames is skipped. */
XG_INLINE void wait_until_due(struct sending *s)
{
	__u64 now = monotonic_ns();
	__u64 late_ns = s->interval_ns * CATCH_UP;

	s->due_ns += s->interval_ns;
	if (s->due_ns + late_ns < now)
		s->due_ns = now;
	for (int i = 0; i < SPINS && now < s->due_ns; i++)
		now = monotonic_ns();
}

XG_INLINE struct xg_tcp *write_frame4(const struct sending *s, void *frame, __u32 client)
{
	struct xg_ipv4 *ip = frame + XG_ETH_LEN;

	__builtin_memcpy(frame, s->frame, FRAME4_LEN);
	ip->source_be = XG_BE32(client);
	ip->check_be = XG_BE16((__u16)~xg_fold(s->ip_sum + (client >> 16) + (client & 0xffff)));
	return (void *)(ip + 1);
}

XG_INLINE struct xg_tcp *write_frame6(const struct sending *s, void *frame, __u32 client)
{
	struct xg_ipv6 *ip = frame + XG_ETH_LEN;

	__builtin_memcpy(frame, s->frame, FRAME6_LEN);
	ip->source_be[3] = XG_BE32(client);
	return (void *)(ip + 1);
}

/* Waits until the next frame is due, and writes its `len` bytes.
 *
 * Each frame belongs to a pseudo-random session, taken from the high bits of a linear congruential
 * generator with a period of 2^32. The session number divided by PORTS_PER_CLIENT selects the
 * client, and the remainder selects the port. */
XG_INLINE void next_frame(struct sending *s, void *frame, __u32 len)
{
	__u32 session, client;
	struct xg_tcp *tcp;

	if (s->interval_ns)
		wait_until_due(s);
	s->state = s->state * 1664525 + 1013904223;
	session = s->state >> (s->shift & 31);
	client = s->first_client + session / PORTS_PER_CLIENT;
	tcp = len == FRAME6_LEN ? write_frame6(s, frame, client) : write_frame4(s, frame, client);
	tcp->source_port_be = XG_BE16(FIRST_PORT + session % PORTS_PER_CLIENT);
	/* Each segment gets new sequence and ACK numbers. Otherwise the product would see a
	 * retransmission, and take it as a sign that the session's owner has failed. */
	tcp->seq_be = tcp->ack_be = (__u32)s->sent;
	s->sent++;
}

#endif
