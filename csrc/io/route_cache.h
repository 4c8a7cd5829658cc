/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Decides whether a UDP port's reply may bypass the stack, and finds its Ethernet header.
 *
 * The host that delivered a datagram need not be the way back: it may be another host of the POP,
 * or a load balancer. So the kernel's routes decide, and this cache keeps their results for one
 * period. In each period, a client's first replies go through the stack, and the next one pays for
 * a lookup. Those replies also keep the neighbour resolved, and they show the session to an agent,
 * whose tc program sees no frame of an AF_XDP socket (__dev_direct_xmit() in net/core/dev.c).
 *
 * A client that sends one request would never get that far. So if its datagram came from a router
 * that a lookup has shown to be a gateway of this host, a reply that fits into any path goes back
 * to that router. This shortcut is not taken while an agent may be tracking the sessions.
 *
 * The cache is direct-mapped. A collision only sends more replies through the stack.
 */
#ifndef XG_IO_ROUTE_CACHE_H
#define XG_IO_ROUTE_CACHE_H

#include <time.h>

#include "io/next_hop.h"
#include "packet/quic_session.h"

#define XG_ROUTE_BITS 15
/* The longest time until a new route or path MTU applies. An agent must see a client's replies at
 * least once a second (CONFIRM_AFTER_MS in bpf/lib/udp_sessions.h). */
#define XG_ROUTE_PERIOD_MS 500
/* A lookup costs about as much as this many replies through the stack. */
#define XG_STACK_REPLIES 3
/* The least path MTUs that Linux accepts (net.ipv4.route.min_pmtu, and RFC 8200 section 5). */
#define XG_PATH_MTU_MIN4 552
#define XG_PATH_MTU_MIN6 1280

struct xg_route_key {
	__u8 remote[16];	/* A client's address, or a router's MAC address. */
	__u8 local[16];
	__u32 port;		/* The client's port if sessions are tracked, and otherwise 0. */
	__u16 address_len;
	__u16 is_router;
};

struct xg_route {
	struct xg_route_key key;
	struct xg_next_hop hop;	/* Its MTU is 0 while nothing may bypass the stack. */
	__u32 since_ms;
	__u32 uses;
};

/* The creator zeroes the cache, and sets the first three fields. */
struct xg_route_cache {
	int netlink_fd;
	int ifindex;
	int is_tracked;		/* An agent may learn the port's sessions from its replies. */
	struct xg_route routes[1 << XG_ROUTE_BITS];
};

static inline __u32 xg_route_index(const struct xg_route_key *key)
{
	__u64 words[sizeof(*key) / 8], hash = 0;

	memcpy(words, key, sizeof(words));
	for (size_t i = 0; i < sizeof(words) / 8; i++)
		hash = (hash ^ hash >> 32 ^ words[i]) * 0x9e3779b97f4a7c15ull;
	return hash >> (64 - XG_ROUTE_BITS);
}

/* Returns the key's entry, which is empty if it has expired or was another key's. */
static inline struct xg_route *xg_route_of(struct xg_route_cache *cache,
					   const struct xg_route_key *key)
{
	struct xg_route *route = &cache->routes[xg_route_index(key)];
	struct timespec now;
	__u32 now_ms;

	clock_gettime(CLOCK_MONOTONIC_COARSE, &now);
	now_ms = now.tv_sec * 1000 + now.tv_nsec / 1000000;
	if (now_ms - route->since_ms >= XG_ROUTE_PERIOD_MS ||
	    memcmp(&route->key, key, sizeof(*key)))
		*route = (struct xg_route){ .key = *key, .since_ms = now_ms };
	return route;
}

static inline struct xg_route *xg_client_route(struct xg_route_cache *cache,
					       const struct xg_udp_ends *ends)
{
	struct xg_route_key key = {
		.port = cache->is_tracked ? ends->remote_port : 0, .address_len = ends->address_len,
	};

	memcpy(key.remote, ends->remote, sizeof(key.remote));
	memcpy(key.local, ends->local, sizeof(key.local));
	return xg_route_of(cache, &key);
}

/* Counts a reply that the entry does not cover, and looks up its next hop if that is due. Lookups
 * are repeated at doubling intervals, because a neighbour may still have been unresolved, and a
 * multipath route has several gateways. */
static inline int xg_look_up_if_due(struct xg_route_cache *cache, struct xg_route *route,
				    const struct xg_udp_ends *ends, struct xg_next_hop *hop)
{
	__u32 uses = ++route->uses;

	return uses > XG_STACK_REPLIES && !(uses & (uses - 1)) &&
	       xg_find_next_hop(cache->netlink_fd, cache->ifindex, ends, hop);
}

/* Lets short replies to a client go back to the MAC address in `ends`, if that is a gateway's. */
static inline void xg_learn_route(struct xg_route_cache *cache, const struct xg_udp_ends *ends)
{
	struct xg_route_key key = { .address_len = ends->address_len, .is_router = 1 };
	__u16 mtu_min = ends->address_len == 4 ? XG_PATH_MTU_MIN4 : XG_PATH_MTU_MIN6;
	struct xg_next_hop hop;
	struct xg_route *route;
	__u32 since_ms;

	if (cache->is_tracked || !ends->has_macs)
		return;
	memcpy(key.remote, ends->macs, 6);
	memcpy(key.local, ends->local, sizeof(key.local));
	route = xg_route_of(cache, &key);
	if (!route->hop.mtu) {
		if (!xg_look_up_if_due(cache, route, ends, &hop) || !hop.is_gateway ||
		    memcmp(hop.macs, ends->macs, 6))
			return;
		hop.mtu = hop.mtu < mtu_min ? hop.mtu : mtu_min;
		route->hop = hop;
	}
	hop = route->hop;
	since_ms = route->since_ms;
	route = xg_client_route(cache, ends);
	if (!route->hop.mtu) {
		route->hop = hop;
		route->since_ms = since_ms;
	}
}

/* Returns whether a payload has a QUIC long header, from which an agent learns connection ids. */
static inline int xg_is_quic_handshake(const __u8 *payload, __u32 len)
{
	return len >= XG_QUIC_HEAD && (payload[0] & XG_QUIC_LONG) &&
	       xg_quic_type(payload[0], xg_quic_version(payload)) >= 0;
}

/* Sets the MAC addresses and the source address in `ends`, and returns 1. Returns 0 if the reply
 * must go through the stack. */
static inline int xg_route_reply(struct xg_route_cache *cache, struct xg_udp_ends *ends,
				 const __u8 *payload, __u32 len)
{
	__u32 ip_len = xg_ip_udp_len(ends) + len;
	struct xg_route *route;
	struct xg_next_hop hop;

	if (cache->is_tracked && xg_is_quic_handshake(payload, len))
		return 0;
	route = xg_client_route(cache, ends);
	if (ip_len > route->hop.mtu && xg_look_up_if_due(cache, route, ends, &hop))
		route->hop = hop;
	if (ip_len > route->hop.mtu)
		return 0;
	memcpy(ends->local, route->hop.source, sizeof(ends->local));
	memcpy(ends->macs, route->hop.macs, sizeof(ends->macs));
	return 1;
}

#endif
