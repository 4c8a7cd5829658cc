/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * The sockops program, which notifies the agent when the services' sockets open and close.
 *
 * It runs for the sockets of its cgroup, and ignores those of other network namespaces. The state
 * callback is enabled per socket. So a socket that was accepted before the program was attached
 * causes no CLOSE event, unless xg_read_sockets() was able to enable its callback.
 */
#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>
#include <bpf/bpf_endian.h>

#include "bpf/lib/closed_sockets.h"
#include "bpf/lib/maps.h"
#include "bpf/lib/socket_iter.h"
#include "bpf/lib/session_close.h"
#include "bpf/lib/session_maps.h"

/* Loads a context field, and keeps the compiler from merging the load with one in another branch.
 * A merged load would go through a computed context pointer, which the verifier rejects. */
#define FIELD(field)                              \
	({                                        \
		__u32 value_ = skops->field;      \
		asm volatile("" : "+r"(value_));  \
		value_;                           \
	})

/* Reads the socket's local address, v4-mapped for IPv4. Returns 0 for other address families. */
static __always_inline int local_address(struct bpf_sock_ops *skops, __u32 vip_be[4])
{
	if (skops->family == AF_INET_) {
		vip_be[0] = vip_be[1] = 0;
		vip_be[2] = bpf_htonl(0xffff);
		vip_be[3] = FIELD(local_ip4);
	} else if (skops->family == AF_INET6_) {
		vip_be[0] = FIELD(local_ip6[0]);
		vip_be[1] = FIELD(local_ip6[1]);
		vip_be[2] = FIELD(local_ip6[2]);
		vip_be[3] = FIELD(local_ip6[3]);
	} else {
		return 0;
	}
	return 1;
}

static __always_inline void fill_client(struct bpf_sock_ops *skops, struct xg_event *event)
{
	__u32 address_be[4] = {};

	event->family = 4;
	if (skops->family == AF_INET_) {
		address_be[0] = FIELD(remote_ip4);
	} else {
		address_be[0] = FIELD(remote_ip6[0]);
		address_be[1] = FIELD(remote_ip6[1]);
		address_be[2] = FIELD(remote_ip6[2]);
		address_be[3] = FIELD(remote_ip6[3]);
		if (is_v4_mapped(address_be)) {	/* The client is IPv4, on a dual-stack listener. */
			address_be[0] = address_be[3];
			address_be[1] = address_be[2] = address_be[3] = 0;
		} else {
			event->family = 6;
		}
	}
	__builtin_memcpy(event->address, address_be, 16);
	/* remote_port has the port in its upper 16 bits, in network order. */
	event->port_be = bpf_htons((__u16)bpf_ntohl(skops->remote_port));
}

/* Marks the connection as open or closed (lib/open_sockets.h, lib/closed_sockets.h). Returns true
 * if it opens while the table assigns its session to another host, which means that the client has
 * reused its port. Packets that still go to that host would be handled as part of the old
 * connection, so the new session must be announced quickly. */
static __always_inline int update_mark(struct bpf_sock_ops *skops, const struct xg_event *event,
				       __u16 own_host)
{
	struct xg_packet packet = { .family = event->family, .source_port_be = event->port_be };
	struct found found = {};

	__builtin_memcpy(packet.source_be, event->address, 16);
	if (event->family == 4)
		packet.source_be[3] = packet.source_be[0];
	found.hash = session_hash(&packet, event->slot);
	mark_closed(found.hash);
	if (event->kind != XG_EVENT_OPEN) {
		record_closed_socket(found.hash, FIELD(snd_una), FIELD(snd_nxt), FIELD(rcv_nxt));
		return 0;
	}
	mark_open(found.hash, FIELD(snd_una), NO_FORWARDER, 0);
	find_session(&packet, event->slot, &found);
	return found.meta && xg_meta_owner(found.meta) != own_host;
}

static __always_inline void emit_socket_event(struct bpf_sock_ops *skops,
					      const struct xg_config *config_, __u8 kind,
					      struct xg_event *event)
{
	int is_urgent;

	event->kind = kind;
	event->at_ns = monotonic_ns();
	is_urgent = update_mark(skops, event, config_->host);
	count(bpf_ringbuf_output(&socket_events, event, sizeof(*event),
				 wakeup_flags(config_, &socket_events, is_urgent)) ?
		      XG_COUNT_socket_events_lost : XG_COUNT_socket_events);
}

/* Returns the event kind for a close. A socket that enters CLOSE from one of the states below
 * leaves a TIME_WAIT socket or an orphan behind. The client's last FIN or ACK has yet to arrive, so
 * the session's table entry lingers. So does that of a session with strays, however it closes,
 * because the forwarding host would flood its late segments. */
static __always_inline __u8 close_kind(const struct xg_event *event, __u32 old_state)
{
	struct xg_strayed_key key;

	if (old_state == BPF_TCP_FIN_WAIT1 || old_state == BPF_TCP_FIN_WAIT2 ||
	    old_state == BPF_TCP_CLOSING || old_state == BPF_TCP_TIME_WAIT)
		return XG_EVENT_CLOSE_LINGER;
	key_of(event, &key);
	return mark_of(&key) ? XG_EVENT_CLOSE_LINGER : XG_EVENT_CLOSE;
}

/* Returns whether the callback reports an accepted connection or a close. The kernel calls the
 * program about ten times for each connection, and this check filters out most of those calls. */
static __always_inline int is_relevant(struct bpf_sock_ops *skops)
{
	if (skops->op == BPF_SOCK_OPS_STATE_CB)
		return skops->args[1] == BPF_TCP_CLOSE || skops->args[1] == BPF_TCP_TIME_WAIT;
	return skops->op == BPF_SOCK_OPS_PASSIVE_ESTABLISHED_CB;
}

SEC("sockops")
int xg_sessions(struct bpf_sock_ops *skops)
{
	struct xg_config *config_ = the_config();
	struct xg_service *service;
	struct xg_event event = {};
	__u32 local_be[4] = {};

	if (!is_relevant(skops))
		return 1;
	if (!config_ || bpf_get_netns_cookie(skops) != config_->netns_cookie)
		return 1;
	if (!local_address(skops, local_be))
		return 1;
	service = service_at(local_be, bpf_htons((__u16)skops->local_port), PROTO_TCP);
	if (!service)
		return 1;
	event.slot = service->slot;
	fill_client(skops, &event);
	if (skops->op == BPF_SOCK_OPS_PASSIVE_ESTABLISHED_CB) {
		struct bpf_sock *sk = skops->sk;

		if (sk)
			record_bound_device(service->slot, sk->bound_dev_if);
		/* Keep the flags that other programs have set. */
		bpf_sock_ops_cb_flags_set(skops, (int)FIELD(bpf_sock_ops_cb_flags) |
							 BPF_SOCK_OPS_STATE_CB_FLAG);
		emit_socket_event(skops, config_, XG_EVENT_OPEN, &event);
	} else {
		__u32 old_state = skops->args[0];

		emit_socket_event(skops, config_, close_kind(&event, old_state), &event);
		record_close(skops, &event, old_state);
	}
	return 1;
}

char LICENSE[] SEC("license") = "Dual BSD/GPL";
