/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Declares the kernel's socket and TCP iterator types, with only the fields read through CO-RE.
 *
 * The iterator visits the sockets of the reader's network namespace.
 */
#ifndef XG_BPF_KERNEL_TYPES_H
#define XG_BPF_KERNEL_TYPES_H

#include <linux/bpf.h>
#include <bpf/bpf_core_read.h>
#include <bpf/bpf_endian.h>

#define AF_INET_ 2
#define AF_INET6_ 10
#define PROTO_TCP 6
#define SOL_TCP_ 6

struct net {
	__u64 net_cookie;
} __attribute__((preserve_access_index));

typedef struct {
	struct net *net;
} __attribute__((preserve_access_index)) possible_net_t;

struct in6_addr {
	union {
		__u32 u6_addr32[4];
	} in6_u;
} __attribute__((preserve_access_index));

struct sock_common {
	__u32 skc_daddr;
	__u32 skc_rcv_saddr;
	__u16 skc_dport;	/* network order */
	__u16 skc_num;		/* host order */
	unsigned short skc_family;
	unsigned char skc_state;
	int skc_bound_dev_if;
	possible_net_t skc_net;
	struct in6_addr skc_v6_daddr;
	struct in6_addr skc_v6_rcv_saddr;
	__u32 skc_tw_rcv_nxt, skc_tw_snd_nxt;
} __attribute__((preserve_access_index));

struct sock {
	struct sock_common __sk_common;
	int sk_err;
	__u8 sk_shutdown;
} __attribute__((preserve_access_index));

struct inet_sock {
	struct sock sk;
	__u16 inet_sport;
} __attribute__((preserve_access_index));

struct inet_connection_sock {
	struct inet_sock icsk_inet;
} __attribute__((preserve_access_index));

struct tcp_sock {
	struct inet_connection_sock inet_conn;
	__u32 rcv_nxt, rcv_wup, rcv_wnd, copied_seq;
	__u32 snd_una, write_seq, max_window;
	__u8 bpf_sock_ops_cb_flags;
} __attribute__((preserve_access_index));

struct tcp_request_sock {
	__u32 rcv_isn, snt_isn;
} __attribute__((preserve_access_index));

struct bpf_iter_meta {
	struct seq_file *seq;
	__u64 seq_num;
} __attribute__((preserve_access_index));

struct bpf_iter__tcp {
	struct bpf_iter_meta *meta;
	struct sock_common *sk_common;
} __attribute__((preserve_access_index));

static __always_inline int is_v4_mapped(const __u32 address_be[4])
{
	return !address_be[0] && !address_be[1] && address_be[2] == bpf_htonl(0xffff);
}

/* Reads a socket's local address. An IPv4 address is v4-mapped. */
static __always_inline void local_address_of(const struct sock_common *sk, __u32 address_be[4])
{
	if (sk->skc_family == AF_INET_) {
		address_be[0] = address_be[1] = 0;
		address_be[2] = bpf_htonl(0xffff);
		address_be[3] = sk->skc_rcv_saddr;
		return;
	}
	for (int i = 0; i < 4; i++)
		address_be[i] = sk->skc_v6_rcv_saddr.in6_u.u6_addr32[i];
}

#endif
