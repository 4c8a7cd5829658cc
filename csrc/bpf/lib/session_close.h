/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Determines how a service's socket closed. The close is reported to the history if it is an
 * anomaly, or if the session had strays.
 */
#ifndef XG_BPF_SESSION_CLOSE_H
#define XG_BPF_SESSION_CLOSE_H

#include "bpf/lib/kernel_types.h"
#include "bpf/lib/stray_maps.h"

#define ERR_PIPE 32		/* EPIPE of linux/errno.h: a reset after the client's FIN. */
#define ERR_ABORTED 103
#define ERR_RESET 104
#define RCV_SHUTDOWN_ 1	/* RCV_SHUTDOWN of net/sock.h */
#define NS_PER_MS 1000000ull

/* Returns the xg_end of a socket that reached CLOSE without an error. The absence of an error means
 * that the proxy closed or reset the socket. */
static __always_inline int local_close_reason(const struct tcp_sock *tcp, __u32 old_state)
{
	__u32 fin = old_state == BPF_TCP_CLOSE_WAIT;	/* A FIN uses one sequence number. */

	if (old_state == BPF_TCP_LAST_ACK)
		return XG_END_BY_CLIENT;
	if (old_state != BPF_TCP_ESTABLISHED && !fin)
		return XG_END_BY_HOST;
	return tcp->rcv_nxt - tcp->copied_seq > fin ? XG_END_UNREAD : XG_END_HOST_RESET;
}

static __always_inline int close_reason_of(struct bpf_sock_ops *skops, __u32 old_state)
{
	struct bpf_sock *sk = skops->sk;
	struct tcp_sock *tcp = sk ? (void *)bpf_skc_to_tcp_sock(sk) : NULL;

	if (!tcp)
		return XG_END_BY_HOST;
	switch (tcp->inet_conn.icsk_inet.sk.sk_err) {
	case 0:
		return local_close_reason(tcp, old_state);
	case ERR_PIPE:
	case ERR_RESET:
		return XG_END_CLIENT_RESET;
	case ERR_ABORTED:
		return XG_END_ABORTED;
	default:
		return XG_END_TIMEOUT;
	}
}

/* Returns whether a close is recorded even for a session without strays. Resets by clients and by
 * the proxy are routine, so they matter only if other hosts forwarded the session's packets. */
static __always_inline int is_anomaly(int reason)
{
	return reason == XG_END_TIMEOUT || reason == XG_END_ABORTED;
}

/* Returns whether the client sent a reset because it no longer had the connection. A client that
 * had closed first is not counted, because such a client may legitimately discard the connection
 * before all data has arrived. */
static __always_inline int was_disowned(const struct strayed *mark, int reason, __u32 old_state)
{
	return mark->is_disowned && reason == XG_END_CLIENT_RESET &&
	       (old_state == BPF_TCP_ESTABLISHED || old_state == BPF_TCP_FIN_WAIT1);
}

/*
 * Returns whether the proxy had already closed the socket.
 *
 * The kernel itself resets data that arrives after the proxy has closed, and records the same error
 * as for a reset from the client. The shutdown flags distinguish the two cases: before the client's
 * FIN, both directions are shut down only if the proxy has closed the socket.
 */
static __always_inline int proxy_had_closed(struct bpf_sock_ops *skops, __u32 old_state)
{
	struct bpf_sock *sk = skops->sk;
	struct tcp_sock *tcp = sk ? (void *)bpf_skc_to_tcp_sock(sk) : NULL;

	return tcp && (old_state == BPF_TCP_FIN_WAIT1 || old_state == BPF_TCP_FIN_WAIT2) &&
	       tcp->inet_conn.icsk_inet.sk.sk_shutdown & RCV_SHUTDOWN_;
}

/* Records the close of a socket in the history, and removes its entry from `strayed`. `event`
 * already has the socket's client and slot. */
static __always_inline void record_close(struct bpf_sock_ops *skops, struct xg_event *event,
					 __u32 old_state)
{
	int reason = close_reason_of(skops, old_state);
	struct xg_strayed_key key;
	struct strayed *mark;

	key_of(event, &key);
	mark = mark_of(&key);
	if (!mark && !is_anomaly(reason))
		return;
	event->kind = XG_EVENT_ENDED;
	event->at_ns = tai_ns();
	event->host = XG_HOST_UNOWNED;
	if (mark) {
		if (was_disowned(mark, reason, old_state))
			reason = XG_END_DISOWNED;
		else if (reason == XG_END_CLIENT_RESET && proxy_had_closed(skops, old_state))
			reason = XG_END_BY_HOST;
		event->host = mark->host;
		event->strayed_ms = (__u32)((event->at_ns - mark->since_ns) / NS_PER_MS);
		if (!bpf_map_delete_elem(&strayed, &key))
			count_mark(&key, -1);
	}
	event->close_reason = (__u32)reason;
	record_anomaly(event);
}

#endif
