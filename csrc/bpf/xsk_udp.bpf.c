/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Redirects the plain datagrams of the open UDP ports to the AF_XDP socket of their RX queue.
 *
 * Each port also has an ordinary socket. So this program does not repeat the stack's rules for
 * unusual frames, but passes those frames: the stack either drops them or delivers them there.
 * afxdp/udp/udp_filter.py fills the maps.
 */
#include "bpf/lib/clock.h"
#include "bpf/lib/socket_map.h"
#include "packet/udp_flows.h"
#include "packet/xsk_filters.h"

/* A destination with this value in `addresses` needs no lease. Others have an index of `tables`. */
#define BYPASS 1

struct {
	__uint(type, BPF_MAP_TYPE_LPM_TRIE);
	__uint(max_entries, 1 << 22);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct xg_udp_filter_key);
	__type(value, __u8);
} addresses SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct xg_udp_filter);
} filter SEC(".maps");

/* The flow table of each process that shares this program. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY_OF_MAPS);
	__uint(max_entries, 256);
	__type(key, __u32);
	__array(values, struct flows_map);
} tables SEC(".maps");

/* Returns an address's value, or 0 if it is not listed. */
static __always_inline __u32 look_up(__u16 queue, __u16 port, __u32 family,
				     const __u32 address_be[4])
{
	struct xg_udp_filter_key key = { 64 + 128, queue, port, family, {} };
	const __u8 *value;

	__builtin_memcpy(key.address_be, address_be, sizeof(key.address_be));
	value = bpf_map_lookup_elem(&addresses, &key);
	return value ? *value : 0;
}

/* Returns whether a datagram's flow has a lease, and its queue has room. The function is global so
 * that the verifier checks it once. */
__noinline int has_lease(const struct xg_packet *packet, __u32 index, __u32 queue)
{
	void *map = bpf_map_lookup_elem(&tables, &index);
	struct xg_flows *table;
	struct xg_flow_key key;
	struct xg_flow *flow;
	__u32 first = 0, *room;
	__u64 local[2];

	if (!packet || !map || !(table = bpf_map_lookup_elem(map, &first)))
		return 0;
	xg_flow_address(local, packet->destination_be, packet->family);
	key.ports = xg_flow_ports(XG_BE16(packet->destination_port_be),
				  XG_BE16(packet->source_port_be),
				  xg_flow_address(key.remote, packet->source_be, packet->family));
	flow = xg_find_flow(xg_flow_home(table, &key), &key);
	if (!flow || !xg_is_leased(&flow->receive, local, coarse_ns()))
		return 0;
	room = &table->room[XG_MASKED(queue, XG_FLOW_QUEUES - 1)];
	if (*room)
		return (*room)--;
	flow->receive.until_ns = 0;	/* The flow's later datagrams must not overtake this one. */
	return 0;
}

/* Returns whether a frame is a plain datagram to this host's MAC address. */
static __always_inline int is_plain(const void *data, const void *end,
				    const struct xg_udp_filter *wanted,
				    const struct xg_packet *packet)
{
	__u32 ip_header_len = packet->family == 4 ? XG_IPV4_LEN : XG_IPV6_LEN;
	const struct xg_udp *udp = data + XG_ETH_LEN + ip_header_len;
	const struct xg_eth *eth = data;
	__u8 difference = 0;

	if (!xg_is_plain_datagram(packet) || (const void *)(eth + 1) > end ||
	    (const void *)(udp + 1) > end)
		return 0;
	for (int i = 0; i < 6; i++)
		difference |= eth->destination[i] ^ wanted->mac[i];
	return !difference && udp->source_port_be && udp->destination_port_be &&
	       XG_BE16(udp->len_be) == packet->ip_len - ip_header_len;
}

SEC("xdp")
int xg_to_socket(struct xdp_md *ctx)
{
	void *data = (void *)(long)ctx->data;
	void *end = (void *)(long)ctx->data_end;
	__u32 first = 0, queue = ctx->rx_queue_index, value;
	const struct xg_udp_filter *wanted = bpf_map_lookup_elem(&filter, &first);
	struct xg_packet packet = {};

	/* Behind an agent's XDP program, this one also sees the frames of the other uplinks. */
	if (!wanted || ctx->ingress_ifindex != wanted->ifindex ||
	    xg_parse_frame(data, end, &packet) != XG_PARSE_OK ||
	    !is_plain(data, end, wanted, &packet) || bpf_xdp_get_buff_len(ctx) > wanted->frame_max)
		return XDP_PASS;
	value = look_up(queue, XG_BE16(packet.destination_port_be), packet.family,
			packet.destination_be);
	/* A local client can earn a lease, because the stack reports its address's interface. */
	if (!value || look_up(0, 0, packet.family, packet.source_be) ||
	    (value != BYPASS && !has_lease(&packet, value, queue)))
		return XDP_PASS;
	return bpf_redirect_map(&xsks, queue, XDP_PASS);
}

char LICENSE[] SEC("license") = "Dual BSD/GPL";
