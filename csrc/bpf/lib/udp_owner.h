/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Detects when a UDP client's datagrams should no longer go to the session's recorded owner.
 *
 * This happens when the owner's server has exited, or when the owner is draining and the client
 * opens a new connection from the same port.
 */
#ifndef XG_BPF_UDP_OWNER_H
#define XG_BPF_UDP_OWNER_H

#include "bpf/lib/udp_sessions.h"
#include "bpf/lib/socket_lookup.h"

/* The ids of the other hosts that are draining; the agent writes them. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, XG_PEERS);
	__type(key, __u32);
	__type(value, __u8);
} draining_hosts SEC(".maps");

/* Returns how a datagram would reach its local server, as an xg_udp_server. The function is global
 * so that the verifier checks it once. */
__noinline int find_server(struct xdp_md *ctx, const struct xg_packet *packet)
{
	struct bpf_sock_tuple tuple = {};
	struct bpf_sock *sk;

	if (!packet)
		return XG_SERVER_NONE;
	fill_tuple(packet, &tuple);
	sk = udp_socket_of(ctx, packet, &tuple);
	if (sk) {
		bpf_sk_release(sk);
		return XG_SERVER_SOCKET;
	}
	return (packet->family == 4 ? is_translated(ctx, &tuple, sizeof(tuple.ipv4)) :
				      is_translated(ctx, &tuple, sizeof(tuple.ipv6))) ?
		       XG_SERVER_NAT :
		       XG_SERVER_NONE;
}

/* Records how datagrams reach the service's server, unless that is already recorded. */
static __always_inline void record_server(struct xdp_md *ctx, const struct xg_packet *packet,
					  __u32 slot)
{
	struct xg_udp_service *service = udp_service(slot);
	int server;

	if (service && !service->server && (server = find_server(ctx, packet)))
		service->server = server;
}

/*
 * Returns whether a datagram's server has exited, and ends the session if so.
 *
 * A failed lookup of the server does not count as an exit in two cases:
 *
 * - The server has never been found. The lookups cannot find a server behind TPROXY or in a VRF.
 * - The server is behind a NAT rule, and the client is not in `answered_clients`. A client with a
 *   new address has no conntrack entry yet.
 *
 * The function is global so that the verifier checks it once.
 */
__noinline int end_if_server_is_gone(struct xdp_md *ctx, const struct xg_packet *packet, __u32 slot)
{
	struct xg_udp_service *service = udp_service(slot);
	struct xg_client_key key = {};
	int server;

	if (!packet || !service || !service->server)
		return 0;
	server = find_server(ctx, packet);
	if (server) {
		if (server != service->server)
			service->server = server;
		return 0;
	}
	client_key_of(packet, &key);
	return !bpf_map_delete_elem(&answered_clients, &key) || service->server == XG_SERVER_SOCKET;
}

/* Returns whether a datagram may open a QUIC connection. The function is global so that the
 * verifier checks it once. */
__noinline int opens_quic(struct xdp_md *ctx, const struct xg_packet *packet)
{
	void *data = (void *)(long)ctx->data;
	void *end = (void *)(long)ctx->data_end;

	return packet && xg_quic_opens(data + XG_MASKED(packet->l4_offset, 0x1ff), end,
				       xg_transport_len(packet));
}

/* Returns whether a datagram opens a QUIC connection while its session's owner is draining. */
static __always_inline int opens_at_draining_host(struct xdp_md *ctx,
						  const struct xg_packet *packet, __u32 owner)
{
	return opens_quic(ctx, packet) && bpf_map_lookup_elem(&draining_hosts, &owner);
}

#endif
