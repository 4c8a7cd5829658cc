/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Writes socket events into an agent's ring as the sockops program does, for bench/host/busy.py.
 *
 * The programs stand in for more sockets than one machine can open. Connections are numbered, use
 * IPv4 and IPv6 in turn, and close in the order in which they opened. They are tc programs, because
 * each repeated test run of an XDP program waits for an RCU grace period (bpf_prog_change_xdp()).
 */
#include "bpf/lib/maps.h"
#include <bpf/bpf_endian.h>

struct feed {
	__u32 opened;
	__u32 closed;
	__u32 close_kind;	/* XG_EVENT_CLOSE or XG_EVENT_CLOSE_LINGER */
	__u32 first_client;	/* The first four bytes of the first client's address. */
};

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct feed);
} feed SEC(".maps");

static __always_inline int emit(int is_open)
{
	__u32 zero = 0, number, address_be;
	struct feed *state = bpf_map_lookup_elem(&feed, &zero);
	struct xg_event event = { .at_ns = bpf_ktime_get_ns() };
	__u64 flags = wakeup_flags(the_config(), &socket_events, 0);

	if (!state)
		return -1;
	number = is_open ? state->opened++ : state->closed++;
	event.kind = is_open ? XG_EVENT_OPEN : state->close_kind;
	event.slot = number & 1;
	event.family = event.slot ? 6 : 4;
	event.port_be = (__u16)(number >> 1);
	address_be = bpf_htonl(state->first_client + (number >> 17));
	__builtin_memcpy(event.address, &address_be, sizeof(address_be));
	count(bpf_ringbuf_output(&socket_events, &event, sizeof(event), flags) ?
		      XG_COUNT_socket_events_lost : XG_COUNT_socket_events);
	return 0;
}

SEC("tc")
int open_one(struct __sk_buff *skb)
{
	return emit(1);
}

SEC("tc")
int close_one(struct __sk_buff *skb)
{
	return emit(0);
}

char LICENSE[] SEC("license") = "Dual BSD/GPL";
