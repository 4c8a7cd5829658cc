/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Finds the local socket of a session, and checks that the segment is within its window.
 *
 * Finding a socket is not enough. A stale ESTABLISHED socket, or a socket in TIME_WAIT, must not
 * receive a segment of a newer connection with the same addresses and ports. The rules are listed
 * in docs/internals/decision-table.md.
 */
#ifndef XG_BPF_SOCKET_LOOKUP_H
#define XG_BPF_SOCKET_LOOKUP_H

#include <linux/bpf.h>
#include <bpf/bpf_core_read.h>
#include <bpf/bpf_helpers.h>

#include "bpf/lib/conntrack.h"
#include "bpf/lib/kernel_types.h"
#include "bpf/lib/lockdown.h"
#include "packet/decide.h"
#include "packet/packet_parse.h"

/* The lower bound for the window size in the range checks. A delayed ACK for the last 64 KiB of
 * data may still arrive, however small the real window is. */
#define XG_WINDOW_MIN 65536u
#define XG_TIMEWAIT_WINDOW 0xffffu

#define XG_STATE_ESTABLISHED 1
#define XG_STATE_SYN_SENT 2
#define XG_STATE_SYN_RECV 3
#define XG_STATE_TIME_WAIT 6
#define XG_STATE_CLOSE_WAIT 8
#define XG_STATE_LAST_ACK 9
#define XG_STATE_CLOSING 11
#define XG_STATE_LISTEN 10
#define XG_STATE_NEW_SYN_RECV 12

/* Checks that the acknowledgement number is in range. The lower bound is the oldest number that the
 * client may repeat. The upper bound is write_seq, the end of the data that the application has
 * written. snd_nxt would be too low, because an ACK can arrive before the kernel has updated it. */
static __always_inline enum xg_sock_state check_established(void *sk, __u32 state,
							    const struct xg_packet *packet)
{
	struct tcp_sock *tcp = bpf_skc_to_tcp_sock(sk);
	__u32 window;

	if (!tcp)
		/* The fields of this kind of socket cannot be read, so the segment is passed and
		 * the kernel checks it. */
		return XG_SOCK_TRANSIENT;
	/* Without an ACK, nothing ties the segment to this connection. The socket may receive the
	 * segment, but the segment must not cause a claim. */
	if (!(packet->tcp_flags & XG_TCP_ACK))
		return XG_SOCK_TRANSIENT;
	window = tcp->max_window > XG_WINDOW_MIN ? tcp->max_window : XG_WINDOW_MIN;
	if ((__s32)(packet->ack - (tcp->snd_una - window)) < 0 ||
	    (__s32)(tcp->write_seq - packet->ack) < 0)
		return XG_SOCK_OUT_OF_WINDOW;
	/* A closing socket causes no claim, because the agent could receive the close event first,
	 * and would then claim a session that has ended. */
	return state == XG_STATE_LAST_ACK || state == XG_STATE_CLOSING ? XG_SOCK_TRANSIENT :
									 XG_SOCK_ESTABLISHED;
}

/* Reads a 32-bit field of a request or TIME_WAIT socket by its offset. The BPF helpers that cast to
 * these types are avoided, because they reject MPTCP and SOCKMAP sockets, which have their own
 * protocol functions (bpf_skc_to_tcp_request_sock() in net/core/filter.c, Linux 6.18). Reading by
 * offset works for those sockets too, since their fields are at the same offsets. */
static __always_inline __u32 read_u32(struct bpf_sock *sk, __u32 offset)
{
	struct bpf_sock *volatile kept = sk;
	__u64 address = 0;
	__u32 word = 0;

	/* Read the pointer back as an integer, so that the verifier allows adding the offset. */
	bpf_probe_read_kernel(&address, sizeof(address), (void *)&kept);
	bpf_probe_read_kernel(&word, sizeof(word), (void *)(address + offset));
	return word;
}

/* Reads a socket's field with read_u32(). If the kernel is locked down, the macro reads through
 * `typed` instead, which is the result of a bpf_skc_to_*() cast. */
#define READ_FIELD(sk, typed, type, field)                                                        \
	(may_read_kernel ? read_u32(sk, bpf_core_field_offset(((struct type *)0)->field)) :     \
			   ((struct type *)(typed))->field)

/* Checks a segment against a TIME_WAIT socket. Returns XG_SOCK_NONE if the socket cannot be read,
 * and the cache of accepted SYNs then decides (accepted_syns.h). */
static __always_inline enum xg_sock_state check_timewait(struct bpf_sock *sk,
							 const struct xg_packet *packet)
{
	void *typed = may_read_kernel ? NULL : bpf_skc_to_tcp_timewait_sock(sk);
	__s32 distance;

	if (!may_read_kernel && !typed)
		return XG_SOCK_NONE;
	/* The comparison is unsigned, so it also rejects an ACK beyond snd_nxt, which would
	 * acknowledge data that the socket never sent. */
	if ((packet->tcp_flags & XG_TCP_ACK) &&
	    READ_FIELD(sk, typed, sock_common, skc_tw_snd_nxt) - packet->ack > XG_TIMEWAIT_WINDOW)
		return XG_SOCK_OUT_OF_WINDOW;
	distance = (__s32)(packet->seq - READ_FIELD(sk, typed, sock_common, skc_tw_rcv_nxt));
	if (distance > (__s32)XG_WINDOW_MIN || distance < -(__s32)XG_WINDOW_MIN)
		return XG_SOCK_OUT_OF_WINDOW;
	return XG_SOCK_TRANSIENT;
}

/* Checks a segment against a half-open socket. Returns XG_SOCK_NONE if the socket cannot be
 * read. */
static __always_inline enum xg_sock_state check_request_sock(struct bpf_sock *sk,
							     const struct xg_packet *packet)
{
	void *typed = may_read_kernel ? NULL : bpf_skc_to_tcp_request_sock(sk);
	__u32 expected, found;

	if (!may_read_kernel && !typed)
		return XG_SOCK_NONE;
	if (packet->tcp_flags & XG_TCP_ACK) {
		expected = READ_FIELD(sk, typed, tcp_request_sock, snt_isn);
		found = packet->ack;
	} else if (packet->tcp_flags & XG_TCP_RST) {
		expected = READ_FIELD(sk, typed, tcp_request_sock, rcv_isn);
		found = packet->seq;
	} else {
		return XG_SOCK_OUT_OF_WINDOW;
	}
	return found == expected + 1 ? XG_SOCK_TRANSIENT : XG_SOCK_OUT_OF_WINDOW;
}

static __always_inline void fill_tuple(const struct xg_packet *packet, struct bpf_sock_tuple *tuple)
{
	if (packet->family == 4) {
		tuple->ipv4.saddr = packet->source_be[3];
		tuple->ipv4.daddr = packet->destination_be[3];
		tuple->ipv4.sport = packet->source_port_be;
		tuple->ipv4.dport = packet->destination_port_be;
		return;
	}
	__builtin_memcpy(tuple->ipv6.saddr, packet->source_be, 16);
	__builtin_memcpy(tuple->ipv6.daddr, packet->destination_be, 16);
	tuple->ipv6.sport = packet->source_port_be;
	tuple->ipv6.dport = packet->destination_port_be;
}

/* Returns whether a socket's connection is open, and the proxy has not closed it. With Fast Open,
 * the proxy gets the socket in SYN_RECV. */
static __always_inline int is_open_for_proxy(__u32 state)
{
	return state == XG_STATE_ESTABLISHED || state == XG_STATE_CLOSE_WAIT ||
	       state == XG_STATE_SYN_RECV;
}

static __always_inline enum xg_sock_state check_socket(struct bpf_sock *sk, __u32 state,
						       const struct xg_packet *packet)
{
	/* Only a connection that the proxy has not closed may keep its port. */
	if (xg_is_syn(packet))
		return is_open_for_proxy(state) ? XG_SOCK_TRANSIENT : XG_SOCK_NONE;
	switch (state) {
	case XG_STATE_LISTEN:
		return XG_SOCK_NONE;	/* A listener matches any client, so it proves nothing. */
	case XG_STATE_NEW_SYN_RECV:
		return check_request_sock(sk, packet);
	case XG_STATE_TIME_WAIT:
		return check_timewait(sk, packet);
	case XG_STATE_SYN_SENT:
	case XG_STATE_SYN_RECV:
		/* In a simultaneous open, the socket checks the segment itself. */
		return XG_SOCK_TRANSIENT;
	default:
		return check_established(sk, state, packet);
	}
}

static __always_inline struct bpf_sock *tcp_socket_of(struct xdp_md *ctx,
						      const struct xg_packet *packet,
						      struct bpf_sock_tuple *tuple)
{
	return packet->family == 4 ? bpf_skc_lookup_tcp(ctx, tuple, sizeof(tuple->ipv4),
							BPF_F_CURRENT_NETNS, 0) :
				     bpf_skc_lookup_tcp(ctx, tuple, sizeof(tuple->ipv6),
							BPF_F_CURRENT_NETNS, 0);
}

static __always_inline struct bpf_sock *udp_socket_of(struct xdp_md *ctx,
						      const struct xg_packet *packet,
						      struct bpf_sock_tuple *tuple)
{
	return packet->family == 4 ? bpf_sk_lookup_udp(ctx, tuple, sizeof(tuple->ipv4),
						       BPF_F_CURRENT_NETNS, 0) :
				     bpf_sk_lookup_udp(ctx, tuple, sizeof(tuple->ipv6),
						       BPF_F_CURRENT_NETNS, 0);
}

/* Returns whether the session's socket has received the client's byte `packet->seq`, or has no
 * buffer space for it. A socket without buffer space replies to each retransmission with a zero
 * window until the proxy reads. The result is also true for a socket of an unknown kind.
 * `sock_state` is the result of find_local_session(). The function is global so that the verifier
 * checks it once. */
__noinline int has_received(struct xdp_md *ctx, const struct xg_packet *packet,
			    enum xg_sock_state sock_state)
{
	struct bpf_sock_tuple tuple = {};
	struct tcp_sock *tcp;
	struct bpf_sock *sk;
	int received;

	if (!packet)
		return 1;
	fill_tuple(packet, &tuple);
	if (xg_sock_is_translated(sock_state))
		return packet->family == 4 ?
			       proxy_received(ctx, packet, &tuple, sizeof(tuple.ipv4)) :
			       proxy_received(ctx, packet, &tuple, sizeof(tuple.ipv6));
	sk = tcp_socket_of(ctx, packet, &tuple);
	if (!sk)
		return 0;
	tcp = bpf_skc_to_tcp_sock(sk);
	received = !tcp || (__s32)(tcp->rcv_nxt - packet->seq) > 0 ||
		   (__s32)(tcp->rcv_wup + tcp->rcv_wnd - packet->seq) <= 0;
	bpf_sk_release(sk);
	return received;
}

/* The result of lookup_socket(). */
union socket_lookup {
	struct {
		enum xg_sock_state state : 8;
		/* The lookup found a listener or a half-open socket, or a conntrack entry that the
		 * segment does not fit. So the segment may acknowledge another host's SYN-ACK. */
		__u32 is_opening : 1;
	};
	__u32 word;	/* A global function can return only a number. */
};

/* Looks up the packet's socket. The IP and TCP headers must be at the packet's l3_offset and
 * l4_offset in the frame. */
static __always_inline union socket_lookup lookup_socket(struct xdp_md *ctx,
							 const struct xg_packet *packet)
{
	union socket_lookup lookup = { .word = 0 };
	struct bpf_sock_tuple tuple = {};
	enum xg_sock_state tracked;
	struct bpf_sock *sk;

	fill_tuple(packet, &tuple);

	if (packet->protocol == XG_PROTO_UDP) {
		sk = udp_socket_of(ctx, packet, &tuple);
		if (!sk)
			return lookup;
		lookup.state = sk->state == XG_STATE_ESTABLISHED ? XG_SOCK_TRANSIENT : XG_SOCK_NONE;
		bpf_sk_release(sk);
		return lookup;
	}
	sk = tcp_socket_of(ctx, packet, &tuple);
	if (sk) {
		/* The state is read only once. For a second read, clang 18 keeps the field's
		 * address in a register, and the verifier allows no arithmetic on a socket. */
		const __u32 state = sk->state;

		lookup.state = check_socket(sk, state, packet);
		if (state == XG_STATE_LISTEN ||
		    (state == XG_STATE_NEW_SYN_RECV && lookup.state != XG_SOCK_NONE))
			lookup.is_opening = 1;
		bpf_sk_release(sk);
		if (xg_sock_is_local(lookup.state))
			return lookup;
	}
	tracked = packet->family == 4 ? lookup_conntrack(ctx, packet, &tuple, sizeof(tuple.ipv4)) :
					lookup_conntrack(ctx, packet, &tuple, sizeof(tuple.ipv6));
	if (tracked == XG_SOCK_OUT_OF_WINDOW)
		lookup.is_opening = 1;
	if (tracked != XG_SOCK_NONE)
		lookup.state = tracked;
	return lookup;
}

__noinline __u32 lookup_socket_word(struct xdp_md *ctx, const struct xg_packet *packet)
{
	return packet ? lookup_socket(ctx, packet).word : 0;
}

/* Calls lookup_socket() through a global function, which the verifier checks once. */
static __always_inline union socket_lookup lookup_socket_noinline(struct xdp_md *ctx,
								  const struct xg_packet *packet)
{
	return (union socket_lookup){ .word = lookup_socket_word(ctx, packet) };
}

/* Returns whether the stack drops the packets of a session in this state. */
static __always_inline int is_without_vip(const struct xg_service *service,
					  enum xg_sock_state sock_state)
{
	return (service->flags & XG_SERVICE_VIP_GONE) && sock_state != XG_SOCK_NAT;
}

#endif
