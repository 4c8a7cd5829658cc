/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Looks up this host's UDP sessions, which are learned from the replies that this host sends.
 *
 * The kernel's sockets identify TCP sessions, but an unconnected UDP socket has no sessions. So
 * egress.bpf.c records the clients that a service replies to. One reply proves nothing, because
 * the source of a datagram can be forged. A QUIC client is confirmed once it has used the
 * connection id from the reply. Any other client is confirmed when it sends here again, at least a
 * second later, and gets another reply. So a host gains no client merely by sending to it.
 */
#ifndef XG_BPF_UDP_SESSIONS_H
#define XG_BPF_UDP_SESSIONS_H

#include "bpf/lib/rate_limits.h"
#include "bpf/lib/session_maps.h"
#include "packet/udp_client.h"
#include "packet/decide.h"
#include "packet/quic_session.h"

/* The number of unanswered datagrams from new clients at which a service's unknown QUIC datagrams
 * are no longer flooded. Such a service has no server, or its replies bypass the egress program, so
 * its local sessions are not being recorded. */
#define UNANSWERED_MAX 100
#define CONFIRM_AFTER_MS 1000	/* The shortest exchange that counts as a session. */

/* Maps each confirmed client to the time of the last reply, accurate to one second. */
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 1);	/* The loader sets the real size of this map and of the next. */
	__type(key, struct xg_client_key);
	__type(value, __u64);
} answered_clients SEC(".maps");

/* The connection ids of this host's clients, keyed by xg_quic_id_key(). An id stays valid if a NAT
 * gives the client another address or port. */
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 1);
	__type(key, __u64);
	__type(value, __u64);
} answered_ids SEC(".maps");

/* The unconfirmed clients. They have a separate map, so that one-time sources evict no session. */
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, XG_FIRST_ANSWERS);
	__type(key, struct xg_client_key);
	__type(value, struct xg_first_answer);
} first_answers SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, XG_SERVICES);
	__type(key, __u32);
	__type(value, struct xg_udp_service);
} udp_services SEC(".maps");

static __always_inline struct xg_udp_service *udp_service(__u32 slot)
{
	return bpf_map_lookup_elem(&udp_services, &slot);
}

/* Converts a time to the unit of `answered_s`, which is a little more than a second. */
static __always_inline __u32 coarse_seconds(__u64 ns)
{
	return (__u32)(ns >> 30);
}

static __always_inline __u32 folded_vip(const __u32 vip_be[4])
{
	return vip_be[0] ^ vip_be[1] ^ vip_be[2] ^ vip_be[3];
}

static __always_inline void client_key_of(const struct xg_packet *packet, struct xg_client_key *key)
{
	__builtin_memcpy(key->client_be, packet->source_be, 16);
	key->client_port_be = packet->source_port_be;
	key->port_be = packet->destination_port_be;
	key->vip_be = folded_vip(packet->destination_be);
}

/* Records that the client has a session here. `id` is the key of its connection id, or 0. */
static __always_inline void confirm_client(const struct xg_client_key *key, __u64 id, __u64 now)
{
	bpf_map_update_elem(&answered_clients, key, &now, BPF_ANY);
	if (id)
		bpf_map_update_elem(&answered_ids, &id, &now, BPF_ANY);
}

/* Returns the first octet of a datagram, or -1. */
static __always_inline int first_octet(struct xdp_md *ctx, const struct xg_packet *packet)
{
	__u8 first;

	return bpf_xdp_load_bytes(ctx, packet->l4_offset + XG_UDP_LEN, &first, 1) ? -1 : first;
}

/* Returns the key of the destination connection id of the datagram at `offset`, or 0. A short
 * header does not contain the id's length, so `len` gives the length of the server's ids. The fixed
 * bit is ignored (RFC 9287). The function is global so that the verifier checks it once. */
__noinline __u64 read_connection_id(struct xdp_md *ctx, __u32 offset, __u32 len)
{
	__u64 words[XG_QUIC_KEY_WORDS] = {}, size = len;
	__u8 head[XG_QUIC_HEAD];

	if (bpf_xdp_load_bytes(ctx, offset, head, sizeof(head)))
		return 0;
	if (head[0] & XG_QUIC_LONG) {
		size = head[XG_QUIC_HEAD - 1];
		offset += XG_QUIC_HEAD - 1;
	}
	/* The barrier makes the bounds check and the helper call use the same register, so that the
	 * verifier knows the size's bounds. */
	XG_BARRIER_VAR(size);
	if (size < XG_QUIC_KEY_MIN || size > XG_QUIC_ID_MAX ||
	    bpf_xdp_load_bytes(ctx, offset + 1, words, size))
		return 0;
	return xg_quic_id_key(words);
}

/* How a datagram has reached this host. */
enum udp_arrival {
	UDP_UNOWNED,	/* It came from the router, and no live host owns its client. */
	UDP_OWNED,	/* It came from the router, and another host owns its client. */
	UDP_FROM_PEER,	/* Another host is searching for its session. */
};

/*
 * Returns whether a local service replies to the client of a datagram, as an xg_sock_state.
 *
 * `arrival` is an enum udp_arrival. With UDP_OWNED, only the connection id can make it local.
 *
 * XG_SOCK_OUT_OF_WINDOW means that this host has sent to the client, but nothing ties the datagram
 * to that. Another host may have replied too, and the client then continues with that host.
 *
 * The function is global so that the verifier checks it once.
 */
__noinline enum xg_sock_state find_udp_session(struct xdp_md *ctx, const struct xg_packet *packet,
					       __u32 slot, int arrival)
{
	struct xg_udp_service *service = udp_service(slot);
	struct xg_client_key key = {};
	struct xg_first_answer *first;
	__u64 packet_id;

	if (!packet || !service)
		return XG_SOCK_NONE;
	client_key_of(packet, &key);
	if (arrival != UDP_OWNED && bpf_map_lookup_elem(&answered_clients, &key))
		return XG_SOCK_ESTABLISHED;
	first = bpf_map_lookup_elem(&first_answers, &key);
	/* The id in an ICMP error cannot be checked. The error quotes a packet from the server,
	 * which carries an id that the client chose, and the maps hold only ids that the server
	 * chose. */
	if (packet->is_error)
		return first ? XG_SOCK_TRANSIENT : XG_SOCK_NONE;
	if (first && !first->id && arrival == UDP_UNOWNED) {
		if (!first->has_request && coarse_ms() - first->since_ms >= CONFIRM_AFTER_MS)
			first->has_request = 1;
		if (!first->destination)	/* Otherwise the reply may be a stateless reset. */
			return XG_SOCK_TRANSIENT;
	}
	packet_id = read_connection_id(ctx, packet->l4_offset + XG_UDP_LEN, service->id_len);
	if (!packet_id ||
	    !((first && packet_id == first->id) || bpf_map_lookup_elem(&answered_ids, &packet_id)))
		return first ? XG_SOCK_OUT_OF_WINDOW : XG_SOCK_NONE;
	if (!(first_octet(ctx, packet) & XG_QUIC_FIXED))
		service->is_greased = 1;
	confirm_client(&key, packet_id, coarse_ns());
	return XG_SOCK_ESTABLISHED;
}

/* Returns whether a datagram's connection id is recorded here. The function is global so that the
 * verifier checks it once. */
__noinline int has_local_id(struct xdp_md *ctx, const struct xg_packet *packet, __u32 slot)
{
	struct xg_udp_service *service = udp_service(slot);
	__u64 packet_id;

	if (!packet || !service || !service->id_len)
		return 0;
	packet_id = read_connection_id(ctx, packet->l4_offset + XG_UDP_LEN, service->id_len);
	return packet_id && bpf_map_lookup_elem(&answered_ids, &packet_id);
}

/* Returns the key of a short header's connection id if it is not recorded, and otherwise 0. The id
 * in a long header may be the client's choice. Looking up a known id also refreshes its LRU entry,
 * so the id of a busy client is not evicted. */
static __always_inline __u64 unknown_id_of(struct xdp_md *ctx, const struct xg_packet *packet,
					   __u32 slot)
{
	struct xg_udp_service *service = udp_service(slot);
	__u64 packet_id;
	int first;

	if (!service || !service->id_len)
		return 0;
	first = first_octet(ctx, packet);
	if (first & XG_QUIC_LONG)
		return 0;
	packet_id = read_connection_id(ctx, packet->l4_offset + XG_UDP_LEN, service->id_len);
	if (packet_id && !bpf_map_lookup_elem(&answered_ids, &packet_id))
		return (first & XG_QUIC_FIXED) || service->is_greased ? packet_id : 0;
	if (packet_id && !(first & XG_QUIC_FIXED) && !service->is_greased)
		service->is_greased = 1;
	return 0;
}

/* Records a client's new id. The rate limit keeps one client from evicting the others' ids. */
static __always_inline void record_id(__u64 packet_id, __u64 hash)
{
	__u64 now;

	if (!is_event_due(dedup_event(hash, DEDUP_QUIC_ID)))
		return;
	now = coarse_ns();
	bpf_map_update_elem(&answered_ids, &packet_id, &now, BPF_ANY);
}

/* Records the connection id of a client that has a session here. A client may change its id at any
 * time (RFC 9000 section 5.1.2). The function is global so that the verifier checks it once. */
__noinline int track_connection_id(struct xdp_md *ctx, const struct xg_packet *packet, __u32 slot)
{
	__u64 packet_id = packet ? unknown_id_of(ctx, packet, slot) : 0;

	if (packet_id)
		record_id(packet_id, session_hash(packet, slot));
	return 0;
}

/* Returns whether a datagram that is in no map continues a QUIC connection, which another host may
 * have. The function is global so that the verifier checks it once. */
__noinline int may_continue_elsewhere(struct xdp_md *ctx, const struct xg_packet *packet,
				      __u32 slot)
{
	struct xg_udp_service *service = udp_service(slot);
	void *data = (void *)(long)ctx->data;
	void *end = (void *)(long)ctx->data_end;

	return packet && service && service->id_len && service->unanswered < UNANSWERED_MAX &&
	       xg_quic_continues(data + XG_MASKED(packet->l4_offset, 0x1ff), end,
				 xg_transport_len(packet), service->is_greased);
}

#endif
