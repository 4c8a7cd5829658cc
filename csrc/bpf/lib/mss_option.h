/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Lowers the MSS option of an outgoing SYN-ACK, so that the client's segments fit into the tunnel.
 *
 * TCP_MAXSEG on the listener cannot replace this. It misses listeners in containers, and outlasts
 * the agent. HAProxy also resets it to 536 when a new worker inherits the listener.
 */
#ifndef XG_BPF_MSS_OPTION_H
#define XG_BPF_MSS_OPTION_H

#include <bpf/bpf_endian.h>

#include "bpf/lib/maps.h"

enum { OPTION_END = 0, OPTION_NOP = 1, OPTION_MSS = 2, OPTION_AO = 29 };
#define OPTIONS_MAX 40	/* A header has 40 bytes for options, and each takes at least one. */

/* The offsets count from the start of the frame. `mss_at` is 0 if there is no value to change. */
struct option_walk {
	struct __sk_buff *skb;
	__u32 at, end, mss_at;
};

static long next_option(__u32 index, struct option_walk *walk)
{
	struct { __u8 kind, len; } option;

	if (walk->at + sizeof(option) > walk->end ||
	    bpf_skb_load_bytes(walk->skb, walk->at, &option, sizeof(option)) ||
	    option.kind == OPTION_END)
		return 1;
	if (option.kind == OPTION_NOP) {
		walk->at++;
		return 0;
	}
	/* TCP-AO signs the options (RFC 5925 section 5.1). TCP-MD5 does not (RFC 2385). */
	if (option.kind == OPTION_AO || option.len < 2 || walk->at + option.len > walk->end) {
		walk->mss_at = 0;
		return 1;
	}
	if (option.kind == OPTION_MSS && option.len == 4)
		walk->mss_at = walk->at + sizeof(option);
	walk->at += option.len;
	return 0;
}

/* Lowers the MSS in the TCP header at offset `tcp_at` to `mss`. A smaller value is kept. */
static __always_inline void lower_mss(struct __sk_buff *skb, __u32 tcp_at, __u16 mss)
{
	struct option_walk walk = { .skb = skb, .at = tcp_at + sizeof(struct xg_tcp) };
	__u16 old_be, new_be = bpf_htons(mss);
	struct xg_tcp tcp;

	if (bpf_skb_load_bytes(skb, tcp_at, &tcp, sizeof(tcp)))
		return;
	walk.end = tcp_at + (tcp.data_offset >> 4) * 4;
	bpf_loop(OPTIONS_MAX, next_option, &walk, 0);
	if (!walk.mss_at || bpf_skb_load_bytes(skb, walk.mss_at, &old_be, sizeof(old_be)) ||
	    bpf_ntohs(old_be) <= mss ||
	    bpf_skb_store_bytes(skb, walk.mss_at, &new_be, sizeof(new_be), 0))
		return;
	if (walk.mss_at & 1) {	/* The value straddles two words of the checksum. */
		old_be = __builtin_bswap16(old_be);
		new_be = __builtin_bswap16(new_be);
	}
	/* This leaves alone a checksum that is not computed yet (inet_proto_csum_replace4()). */
	bpf_l4_csum_replace(skb, tcp_at + offsetof(struct xg_tcp, check_be), old_be, new_be, 2);
}

#endif
