/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Logs the changes of routes and neighbours, and discards the headers that they have outdated.
 *
 * A routing daemon causes thousands of changes a second, and a search of the flow table would take
 * a millisecond for each. So a change is only appended to a ring. Before a flow's header is used,
 * it is compared with the changes since its last use. The ring's entries are chained by a hash of
 * their network or MAC address, so that a flow skips nearly all. The caller holds the GIL.
 */
#ifndef XG_UDP_ROUTE_CHANGES_H
#define XG_UDP_ROUTE_CHANGES_H

#include <endian.h>

#include "udp/flow_leases.h"
#include "udp/netlink_message.h"

#define XG_CHANGES 2048		/* A flow that has missed more gets a new header from the stack. */
#define XG_CHAIN_BITS 10

/* Selects headers by their destination. A zeroed selector matches all. */
struct xg_selector {
	__u64 prefix[2], mask[2];
	__u64 mac;
	__u32 address_len;
};

struct xg_changes {
	__u64 count;				/* The number of the latest change. */
	__u64 latest[1 << XG_CHAIN_BITS];	/* That of each chain's latest change. */
	struct xg_change {
		struct xg_selector headers;
		__u64 previous;
	} ring[XG_CHANGES];
	__u32 seen[(1 << XG_FLOW_BITS) + XG_FLOW_PROBES];	/* `count` at a flow's last use. */
};

static inline int xg_selects(const struct xg_selector *one, const __u64 address[2], __u32 len,
			     __u64 mac)
{
	return !((address[0] ^ one->prefix[0]) & one->mask[0]) &&
	       !((address[1] ^ one->prefix[1]) & one->mask[1]) &&
	       (!one->address_len || one->address_len == len) && (!one->mac || one->mac == mac);
}

/* Returns the address length of a route, a rule or a neighbour, or 0 if it is not one of IP. */
static inline __u32 xg_address_len_of(struct nlmsghdr *message)
{
	__u8 family = *(__u8 *)NLMSG_DATA(message);

	return family == AF_INET ? 4 : family == AF_INET6 ? 16 : 0;
}

/* Returns the destinations of a route, or of a rule, which has the same layout. */
static inline struct xg_selector xg_destinations_of(struct nlmsghdr *message)
{
	struct xg_selector one = { .address_len = xg_address_len_of(message) };
	int bits = ((struct rtmsg *)NLMSG_DATA(message))->rtm_dst_len;

	if (xg_read_attribute(xg_attribute(message, RTA_DST), one.prefix, one.address_len))
		for (int i = 0; i < 16 && bits > 0; i++, bits -= 8)
			((__u8 *)one.mask)[i] = bits < 8 ? 0xff00 >> bits : 0xff;
	return one;
}

/* Returns the chain of a network or a MAC address. That of 0 has the changes of wider scope. */
static inline __u64 *xg_chain(struct xg_changes *log, __u64 key)
{
	return &log->latest[key * 0x9e3779b97f4a7c15ull >> (64 - XG_CHAIN_BITS)];
}

/* Returns the mask of a /16, or of a /32 in IPv6. Few routes of the Internet are wider. */
static inline __u64 xg_network_mask(__u32 address_len)
{
	return htobe64(~0ull << (address_len == 4 ? 48 : 32));
}

static inline void xg_append(struct xg_changes *log, __u64 key, struct xg_selector headers)
{
	__u64 *latest = xg_chain(log, key);

	log->ring[++log->count % XG_CHANGES] = (struct xg_change){ headers, *latest };
	*latest = log->count;
}

/* Outdates the headers with this destination MAC address, or with 0 all headers. */
static inline void xg_log_change(struct xg_changes *log, __u64 mac)
{
	xg_append(log, mac, (struct xg_selector){ .mac = mac });
}

static inline void xg_log_route(struct xg_changes *log, struct nlmsghdr *message)
{
	struct xg_selector one = xg_destinations_of(message);
	__u64 network = xg_network_mask(one.address_len);

	xg_append(log, network & ~one.mask[0] ? 0 : one.prefix[0] & network, one);
}

/* Returns whether one of the last `missed` changes, at most XG_CHANGES, selects a header. */
static inline int xg_is_outdated(struct xg_changes *log, __u32 missed, __u8 *header,
				 const struct xg_udp_ends *ends)
{
	__u32 len = ends->address_len;
	__u64 to[2] = {}, mac = 0;

	memcpy(&mac, header, 6);
	xg_copy_address((__u8 *)to, xg_addresses_in(header, ends) + len, len);
	const __u64 keys[] = { 0, mac, to[0] & xg_network_mask(len) };

	for (int i = 0; i < 3; i++)
		for (__u64 at = *xg_chain(log, keys[i]); at > log->count - missed;
		     at = log->ring[at % XG_CHANGES].previous)
			if (xg_selects(&log->ring[at % XG_CHANGES].headers, to, len, mac))
				return 1;
	return 0;
}

/* Discards a flow's header if it is outdated, and returns the flow, which may be NULL. */
static inline struct xg_flow *xg_revalidate(struct xg_changes *log, struct xg_flows *table,
					    struct xg_flow *flow, const struct xg_udp_ends *ends)
{
	__u32 missed = flow ? log->count - log->seen[flow - table->flows] : 0;

	if (!missed)
		return flow;
	log->seen[flow - table->flows] = log->count;
	if (flow->payload_max &&
	    (missed > XG_CHANGES || xg_is_outdated(log, missed, flow->header, ends))) {
		flow->payload_max = 0;
		if (!(flow->key.ports >> 32))	/* A neighbour's gateway is looked up again. */
			flow->receive.until_ns = 0;
	}
	return flow;
}

/* Requests an RTM_NEWNEIGH for each neighbour of an interface. */
static inline void xg_request_neighbours(int fd, __u32 ifindex)
{
	struct {
		struct nlmsghdr header;
		struct ndmsg neighbour;
		struct rtattr attribute;
		__u32 ifindex;
	} request = {
		{ sizeof(request), RTM_GETNEIGH, NLM_F_REQUEST | NLM_F_DUMP, 0, 0 }, {},
		{ RTA_LENGTH(sizeof(ifindex)), NDA_IFINDEX }, ifindex,
	};

	send(fd, &request, sizeof(request), MSG_DONTWAIT);
}

#endif
