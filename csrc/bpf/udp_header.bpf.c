/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * The library's tc egress program, which copies the header of a datagram (packet/udp_flows.h).
 *
 * It runs within the process's sendmsg(). A datagram that the kernel drops, delays, fragments,
 * segments, encrypts or sends by another interface leaves no header, and so stays on the stack.
 */
#include <linux/bpf.h>
#include <linux/pkt_cls.h>
#include <bpf/bpf_helpers.h>

#include "packet/udp_flows.h"

/* This object only creates the process's flow table, for xsk_udp.bpf.c. */
struct flows_map flows SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(key_size, sizeof(__u32));
	__uint(value_size, sizeof(struct xg_copier));
} copier SEC(".maps");

/* Returns whether a frame's header may be repeated. An IPv4 identification may only be repeated
 * with DF (RFC 6864), and the stack also delivers a datagram to a group locally. */
static __always_inline int is_repeatable(struct __sk_buff *skb, struct xg_packet *packet)
{
	const __u8 *data = (void *)(long)skb->data;
	const void *end = (void *)(long)skb->data_end;
	const struct xg_ipv4 *four = (const void *)(data + XG_ETH_LEN);

	if (skb->gso_size || skb->vlan_present || (const void *)(four + 1) > end || (data[0] & 1))
		return 0;
	packet->beyond = skb->len - (__u32)xg_distance(data, end);
	return xg_parse_first_buffer(data, end, packet) == XG_PARSE_OK &&
	       xg_is_plain_datagram(packet) &&
	       (packet->family == 6 || four->fragment_be == XG_BE16(XG_IPV4_DF));
}

SEC("tc")
int xg_copy_header(struct __sk_buff *skb)
{
	__u32 first = 0, cpu = bpf_get_smp_processor_id(), slot;
	struct xg_copier *shared = bpf_map_lookup_elem(&copier, &first);
	struct xg_header_request *request;

	if (!shared || !(slot = shared->cpus[XG_MASKED(cpu, XG_COPIER_CPUS - 1)].slot))
		return TC_ACT_UNSPEC;
	slot--;
	request = &shared->slots[XG_MASKED(slot, XG_FLOW_QUEUES - 1)].request;
	if (!request->socket || request->socket != bpf_get_socket_cookie(skb))
		return TC_ACT_UNSPEC;

	struct xg_packet packet = {};
	struct xg_flow_key key;

	if (!is_repeatable(skb, &packet) ||
	    skb->len != packet.l4_offset + XG_UDP_LEN + request->payload_len)
		return TC_ACT_UNSPEC;
	key.ports = xg_flow_ports(
		XG_BE16(packet.source_port_be), XG_BE16(packet.destination_port_be),
		xg_flow_address(key.remote, packet.destination_be, packet.family));
	if (xg_same_flow(&key, &request->key))
		request->is_copied = !bpf_skb_load_bytes(
			skb, 0, request->header,
			packet.family == 4 ? XG_ETH_LEN + XG_IPV4_LEN : XG_FLOW_HEADER);
	return TC_ACT_UNSPEC;
}

char LICENSE[] SEC("license") = "Dual BSD/GPL";
