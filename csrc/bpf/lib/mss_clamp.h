/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Clamps the MSS that the services' listeners announce in their SYN-ACKs, if that is configured.
 *
 * A listener's TCP_MAXSEG limits the MSS in its SYN-ACKs, including those with SYN cookies, and the
 * segments that its accepted sockets send. A wildcard listener is clamped if any service has its
 * port. A smaller limit that the application has set is kept.
 */
#ifndef XG_BPF_MSS_CLAMP_H
#define XG_BPF_MSS_CLAMP_H

#include <linux/bpf.h>
#include <bpf/bpf_core_read.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "bpf/lib/maps.h"
#include "bpf/lib/kernel_types.h"

#define TCP_MAXSEG_ 2

/* These types declare only the fields that are read through CO-RE. */
struct tcp_options_received {
	__u16 user_mss;
} __attribute__((preserve_access_index));

struct tcp_sock {
	struct tcp_options_received rx_opt;
} __attribute__((preserve_access_index));

struct port_search {
	__u16 port_be;
	__u16 found;
};

static long has_port(void *map, const void *key, void *value, void *context)
{
	const union xg_service_tag tag = xg_service_tag_of(value);
	struct port_search *search = context;

	search->found = tag.used && tag.protocol == PROTO_TCP && tag.port_be == search->port_be;
	return search->found;
}

/* Returns the largest MSS that a listener may announce, or 0 for no limit. An IPv4 `address_be` is
 * v4-mapped. */
static __always_inline __u32 mss_of_listener(const struct xg_config *cfg,
					     const __u32 address_be[4], __u16 port_be)
{
	__u32 mapped = is_v4_mapped(address_be);
	__u32 any = mapped ? address_be[3] :
			     address_be[0] | address_be[1] | address_be[2] | address_be[3];
	struct port_search search = { .port_be = port_be };

	if (any)
		search.found = service_at(address_be, port_be, PROTO_TCP) != NULL;
	else
		bpf_for_each_map_elem(&services, has_port, &search, 0);
	if (!search.found)
		return 0;
	return mapped ? cfg->mss4 : cfg->mss6;
}

static __always_inline int is_above(struct tcp_sock *tcp, __u32 mss)
{
	return mss && tcp && (tcp->rx_opt.user_mss == 0 || tcp->rx_opt.user_mss > mss);
}

/* Clamps a socket of this network namespace that starts to listen on `address_be`. */
static __always_inline void clamp_new_listener(struct bpf_sock_ops *skops,
					       const struct xg_config *cfg,
					       const __u32 address_be[4])
{
	__u16 port_be = bpf_htons((__u16)skops->local_port);
	int mss = (int)mss_of_listener(cfg, address_be, port_be);
	struct bpf_sock *sk = skops->sk;

	if (sk && is_above(bpf_skc_to_tcp_sock(sk), (__u32)mss))
		bpf_setsockopt(skops, SOL_TCP_, TCP_MAXSEG_, &mss, sizeof(mss));
}

/* Clamps the listeners that already exist. Runs once, after the sockops program is attached. */
SEC("iter/tcp")
int xg_clamp_listeners(struct bpf_iter__tcp *ctx)
{
	struct sock_common *sk = ctx->sk_common;
	struct xg_config *cfg = the_config();
	__u32 address_be[4];
	struct tcp_sock *tcp;
	int mss;

	if (!sk || !cfg || sk->skc_state != STATE_LISTEN)
		return 0;
	local_address_of(sk, address_be);
	mss = (int)mss_of_listener(cfg, address_be, bpf_htons(sk->skc_num));
	tcp = bpf_skc_to_tcp_sock(sk);
	if (tcp && is_above(tcp, (__u32)mss))
		bpf_setsockopt(tcp, SOL_TCP_, TCP_MAXSEG_, &mss, sizeof(mss));
	return 0;
}

#endif
