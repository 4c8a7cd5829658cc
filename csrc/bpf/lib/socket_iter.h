/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Lists all connections of the services, as a BPF iterator.
 *
 * A socket reports its close to the sockops program only if its state callback is enabled. The
 * sockops program of this or an earlier agent enables the callback when a socket opens. From Linux
 * 6.12 on, the iterator can also enable it for sockets that opened while no program was attached.
 */
#ifndef XG_BPF_SOCKET_ITER_H
#define XG_BPF_SOCKET_ITER_H

#include <bpf/bpf_helpers.h>

#include "bpf/lib/bound_devices.h"
#include "bpf/lib/kernel_types.h"
#include "packet/xg_types.h"

#define CB_FLAGS 1008	/* TCP_BPF_SOCK_OPS_CB_FLAGS of linux/bpf.h */

/* The bitmap of the TCP states in which a socket counts as an open session: ESTABLISHED, FIN_WAIT1,
 * FIN_WAIT2, CLOSE_WAIT, LAST_ACK and CLOSING. A socket that was closed in FIN_WAIT2 appears to the
 * iterator as TIME_WAIT. */
#define LIVE_STATES (1 << 1 | 1 << 4 | 1 << 5 | 1 << 8 | 1 << 9 | 1 << 11)

/* Enables the sockops callback for the socket's state changes. Returns whether it is enabled. */
static __always_inline int enable_state_callback(struct tcp_sock *tcp)
{
	int flags = tcp->bpf_sock_ops_cb_flags;

	if (flags & BPF_SOCK_OPS_STATE_CB_FLAG)
		return 1;
	flags |= BPF_SOCK_OPS_STATE_CB_FLAG;	/* Keep the flags that other programs have set. */
	return bpf_setsockopt(tcp, SOL_TCP_, CB_FLAGS, &flags, sizeof(flags)) == 0;
}

static __always_inline void client_of(const struct sock_common *sk, struct xg_event *event)
{
	__u32 address_be[4];

	event->family = 4;
	event->port_be = sk->skc_dport;
	if (sk->skc_family == AF_INET_) {
		__builtin_memcpy(event->address, &(__u32){ sk->skc_daddr }, 4);
		return;
	}
	for (int i = 0; i < 4; i++)
		address_be[i] = sk->skc_v6_daddr.in6_u.u6_addr32[i];
	if (is_v4_mapped(address_be)) {	/* The client is IPv4, on a dual-stack listener. */
		__builtin_memcpy(event->address, &address_be[3], 4);
		return;
	}
	event->family = 6;
	__builtin_memcpy(event->address, address_be, 16);
}

/* A read of the iterator returns only when its buffer of 32 KiB is full (bpf_seq_read() in
 * kernel/bpf/bpf_iter.c). So an empty record is written for one in this many other sockets, which
 * limits a read to 13,000 sockets. */
#define SOCKETS_PER_FILLER 16

static __always_inline int skip_socket(struct bpf_iter__tcp *ctx)
{
	struct xg_event filler = {};

	if (ctx->meta->seq_num % SOCKETS_PER_FILLER == 0)
		bpf_seq_write(ctx->meta->seq, &filler, sizeof(filler));
	return 0;
}

/* Writes a struct xg_event for each connection. Runs after the sockops program is attached. */
SEC("iter/tcp")
int xg_read_sockets(struct bpf_iter__tcp *ctx)
{
	struct sock_common *sk = ctx->sk_common;
	struct xg_event event = { .kind = XG_EVENT_OPEN };
	struct xg_service *service;
	__u32 address_be[4];
	void *tcp;

	if (!sk)
		return 0;
	if (!(1 << sk->skc_state & LIVE_STATES))
		return skip_socket(ctx);
	local_address_of(sk, address_be);
	service = service_at(address_be, bpf_htons(sk->skc_num), PROTO_TCP);
	if (!service || (service->flags & XG_SERVICE_VIP_GONE))
		return skip_socket(ctx);
	record_bound_device(service->slot, sk->skc_bound_dev_if);
	event.slot = service->slot;
	event.at_ns = monotonic_ns();
	client_of(sk, &event);
	tcp = bpf_skc_to_tcp_sock(sk);
	event.needs_polling = !tcp || !enable_state_callback(tcp);
	bpf_seq_write(ctx->meta->seq, &event, sizeof(event));
	return 0;
}

#endif
