/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * The table of the UDP flows that may bypass the stack, which one process shares with XDP.
 *
 * The kernel decides, and AF_XDP repeats, as in netfilter's flowtable. Every flow begins on an
 * ordinary socket, and so passes the firewall, the routes and the socket's options. It then gets a
 * lease (udp/flow_leases.h), after which the stack sees one of its datagrams again.
 *
 *   - During a receive lease, bpf/xsk_udp.bpf.c redirects the flow to AF_XDP.
 *   - During a send lease, replies repeat a header that bpf/udp_header.bpf.c has copied.
 *
 * The leases are separate, or a server that keeps sending would hold the input firewall open.
 * Only the process adds flows, and it never replaces one that has a lease.
 */
#ifndef XG_PACKET_UDP_FLOWS_H
#define XG_PACKET_UDP_FLOWS_H

#include "packet/packet_parse.h"

/* The longest time until a new firewall rule or socket option applies. An agent confirms a session
 * by two replies that are more than a second apart (CONFIRM_AFTER_MS), so one lease is enough. */
#define XG_LEASE_NS 1250000000ull
#define XG_FLOW_BITS 16		/* The table takes 8 MiB. Further flows stay on the stack. */
#define XG_FLOW_PROBES 4
#define XG_FLOW_QUEUES 1024
#define XG_COPIER_CPUS 1024
#define XG_FLOW_HEADER (XG_ETH_LEN + XG_IPV6_LEN)

/* An IPv4 address is followed by zeros. The local address is in the leases, because a wildcard
 * socket receives at an address, but leaves the source of its replies to the kernel. */
struct xg_flow_key {
	__u64 remote[2];
	__u64 ports;
};

struct xg_lease {
	__u64 local[2];
	__u64 until_ns;		/* CLOCK_MONOTONIC_COARSE */
};

struct xg_flow {
	struct xg_flow_key key;
	struct xg_lease receive, send;
	__u16 payload_max;	/* The longest payload that the kernel has sent with `header`. */
	__u8 header[XG_FLOW_HEADER];
};

_Static_assert(sizeof(struct xg_flow) == 128, "two cache lines");

/* Describes the datagram that the process is sending through the stack at this moment. */
struct xg_header_request {
	__u64 socket;		/* The socket's cookie, or 0 if no header is wanted. */
	struct xg_flow_key key;
	__u32 payload_len;
	__u32 is_copied;
	__u8 header[XG_FLOW_HEADER];
};

struct xg_flows {
	struct xg_flow flows[(1 << XG_FLOW_BITS) + XG_FLOW_PROBES];
	/* The frames that each queue can still take. The socket's buffer gets the rest. */
	__u32 room[XG_FLOW_QUEUES];
	__u64 seed, unused[7];
	struct xg_header_request request;
};

/* The workers of an interface share one tc program, which runs on the sender's CPU. Each worker has
 * the slot of its first queue, and posts its request there. If it is preempted or migrated before
 * it has sent, it may get no header, and tries again with the next datagram. */
struct xg_copier {
	__u8 is_used[XG_FLOW_QUEUES];	/* afxdp/udp/header_copier.py counts the workers here. */
	struct {
		_Alignas(64) __u32 slot;	/* One more than the slot's index, or 0. */
	} cpus[XG_COPIER_CPUS];
	struct {
		_Alignas(64) struct xg_header_request request;
	} slots[XG_FLOW_QUEUES];
};

_Static_assert(sizeof(struct xg_copier) == 197632, "workers recognize the layout by its size");

XG_INLINE __u64 xg_flow_ports(__u16 local, __u16 remote, __u64 address_len)
{
	return address_len << 32 | (__u64)remote << 16 | local;
}

XG_INLINE int xg_same_words(const __u64 one[2], const __u64 other[2])
{
	return one[0] == other[0] && one[1] == other[1];
}

XG_INLINE int xg_same_flow(const struct xg_flow_key *one, const struct xg_flow_key *other)
{
	return one->ports == other->ports && xg_same_words(one->remote, other->remote);
}

/* Returns the first of the XG_FLOW_PROBES entries that may hold a flow. */
XG_INLINE struct xg_flow *xg_flow_home(struct xg_flows *table, const struct xg_flow_key *key)
{
	const __u64 words[] = { key->remote[0], key->remote[1], key->ports };
	__u64 hash = table->seed;

	for (int i = 0; i < 3; i++)
		hash = (hash ^ hash >> 32 ^ words[i]) * 0x9e3779b97f4a7c15ull;
	return &table->flows[hash >> (64 - XG_FLOW_BITS)];
}

XG_INLINE struct xg_flow *xg_find_flow(struct xg_flow *home, const struct xg_flow_key *key)
{
	for (int i = 0; i < XG_FLOW_PROBES; i++)
		if (xg_same_flow(&home[i].key, key))
			return &home[i];
	return 0;
}

/* The upper bound keeps a process in a time namespace from granting longer leases. */
XG_INLINE int xg_is_leased(const struct xg_lease *lease, const __u64 local[2], __u64 now)
{
	return lease->until_ns - now - 1 < XG_LEASE_NS && xg_same_words(lease->local, local);
}

#ifdef __bpf__
struct flows_map {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(key_size, sizeof(__u32));
	__uint(value_size, sizeof(struct xg_flows));
};

/* Converts an address of a parsed packet, and returns its length. */
XG_INLINE __u32 xg_flow_address(__u64 to[2], const __u32 address_be[4], __u8 family)
{
	to[0] = family == 4 ? address_be[3] : (__u64)address_be[1] << 32 | address_be[0];
	to[1] = family == 4 ? 0 : (__u64)address_be[3] << 32 | address_be[2];
	return family == 4 ? 4 : 16;
}

/* Returns whether a packet is a whole datagram with no VLAN tag, IP option or extension header. */
XG_INLINE int xg_is_plain_datagram(const struct xg_packet *packet)
{
	return packet->protocol == XG_PROTO_UDP && !packet->fragment &&
	       packet->l4_offset == XG_ETH_LEN + (packet->family == 4 ? XG_IPV4_LEN : XG_IPV6_LEN);
}
#endif

#endif
