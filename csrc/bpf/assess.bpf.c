/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Reports the clients whose connections this host does not have, for the `assess` command.
 *
 * For TCP, the program inspects outgoing resets. A segment of an unknown connection has the ACK
 * flag, and the kernel replies to such a segment with a reset without that flag (RFC 9293, section
 * 3.10.7.1). A reset from a socket, or a reset that refuses a SYN, does have the ACK flag.
 *
 * A host also sends a reset without ACK when a client sends data after its connection has closed
 * here, which happens with every final TLS record. To exclude these resets, the program records the
 * connections that this host accepted or closed.
 *
 * For QUIC, a reset looks like any other packet, and some servers send no resets. Instead, the
 * program reports a client whose first packet at this host has a short header, because that client
 * opened its connection elsewhere.
 */
#include <linux/bpf.h>
#include <linux/pkt_cls.h>
#include <bpf/bpf_helpers.h>

#include "bpf/lib/clock.h"
#include "packet/packet_parse.h"
#include "packet/quic_session.h"
#include "packet/xg_types.h"

#define SERVICES_MAX 4096
#define RING_BYTES (1 << 20)
/* The longest frame that xg_resets() inspects, in bytes. Resets and SYN-ACKs are shorter, because
 * the kernel puts no data into them. */
#define RESET_LEN_MAX 128
/* The capacity of `own`, the map of connections that this host accepted or closed. It holds two
 * minutes of connections at 1,000 per second. */
#define OWN_MAX 131072
/* The number of header bytes that are pulled into the linear part of the skb for parsing. */
#define HEADERS_MAX 128

struct service_key {
	__u32 vip_be[4];	/* An IPv4 address is v4-mapped. */
	__u16 port_be;
	__u16 protocol;
};

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, SERVICES_MAX);
	__type(key, struct service_key);
	__type(value, __u32);	/* The service's slot. */
} services SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_RINGBUF);
	__uint(max_entries, RING_BYTES);
} resets SEC(".maps");

struct client {
	__u32 address_be[4];
	__u16 port_be;
	__u16 slot;
};

struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, OWN_MAX);
	__type(key, struct client);
	__type(value, __u8);
} own SEC(".maps");

/* The number of clients that were not reported because the ring buffer was full. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, __u64);
} lost SEC(".maps");

static __always_inline void report_client(const struct client *client, __u8 family)
{
	struct xg_event *event = bpf_ringbuf_reserve(&resets, sizeof(*event), 0);
	__u32 zero = 0;

	if (!event) {
		__u64 *count = bpf_map_lookup_elem(&lost, &zero);

		if (count)
			__sync_fetch_and_add(count, 1);
		return;
	}
	__builtin_memset(event, 0, sizeof(*event));
	event->family = family;
	event->slot = client->slot;
	event->port_be = client->port_be;
	event->at_ns = monotonic_ns();
	if (family == 4)
		__builtin_memcpy(event->address, &client->address_be[3], 4);
	else
		__builtin_memcpy(event->address, client->address_be, 16);
	bpf_ringbuf_submit(event, 0);
}

/* Fills `client` with the client's address and port, and the service's slot. Returns 0 if `vip_be`
 * and `port_be` belong to no service. */
static __always_inline int find_client(const __u32 vip_be[4], __u16 port_be,
				       const __u32 address_be[4], __u16 client_port_be,
				       __u8 protocol, struct client *client)
{
	struct service_key key = { .port_be = port_be, .protocol = protocol };
	__u32 *slot;

	__builtin_memcpy(key.vip_be, vip_be, sizeof(key.vip_be));
	slot = bpf_map_lookup_elem(&services, &key);
	if (!slot)
		return 0;
	__builtin_memcpy(client->address_be, address_be, sizeof(client->address_be));
	client->port_be = client_port_be;
	client->slot = (__u16)*slot;
	return 1;
}

/* Reports the TCP clients that this host resets. Runs at tc egress. */
SEC("tc")
int xg_resets(struct __sk_buff *skb)
{
	void *data = (void *)(long)skb->data, *end = (void *)(long)skb->data_end;
	struct xg_packet packet = {};
	struct client client = {};
	__u8 is_own = 1;

	if (skb->len > RESET_LEN_MAX || xg_parse_frame(data, end, &packet) != XG_PARSE_OK ||
	    packet.protocol != XG_PROTO_TCP ||
	    !(packet.tcp_flags & (XG_TCP_SYN | XG_TCP_FIN | XG_TCP_RST)) ||
	    !find_client(packet.source_be, packet.source_port_be, packet.destination_be,
			 packet.destination_port_be, XG_PROTO_TCP, &client))
		return TC_ACT_UNSPEC;
	if (packet.tcp_flags & XG_TCP_ACK)
		bpf_map_update_elem(&own, &client, &is_own, BPF_ANY);
	else if (!bpf_map_lookup_elem(&own, &client))
		report_client(&client, packet.family);
	return TC_ACT_UNSPEC;
}

/* Reports the QUIC clients whose first packet has a short header. Runs at tc ingress, where a
 * driver may have left the headers outside the linear part of the skb. */
SEC("tc")
int xg_quic_clients(struct __sk_buff *skb)
{
	const __u8 bits = XG_QUIC_LONG | XG_QUIC_FIXED;
	struct xg_packet packet = {};
	struct client client = {};
	__u8 first, is_own = 1;

	if (skb->data + HEADERS_MAX > skb->data_end)
		bpf_skb_pull_data(skb, skb->len < HEADERS_MAX ? skb->len : HEADERS_MAX);
	if (xg_parse_frame((void *)(long)skb->data, (void *)(long)skb->data_end, &packet) !=
		    XG_PARSE_OK || packet.protocol != XG_PROTO_UDP ||
	    !find_client(packet.destination_be, packet.destination_port_be, packet.source_be,
			 packet.source_port_be, XG_PROTO_UDP, &client) ||
	    bpf_map_lookup_elem(&own, &client) ||
	    bpf_skb_load_bytes(skb, packet.l4_offset + XG_UDP_LEN, &first, 1))
		return TC_ACT_UNSPEC;
	bpf_map_update_elem(&own, &client, &is_own, BPF_ANY);
	if ((first & bits) == XG_QUIC_FIXED)
		report_client(&client, packet.family);
	return TC_ACT_UNSPEC;
}

char LICENSE[] SEC("license") = "Dual BSD/GPL";
