/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Decides whether the reply to a one-time client may have the header of another client's reply.
 *
 * It may if that header leads back to the neighbour that has delivered the request. But a VRRP
 * router forwards from one MAC address and receives at another (RFC 5798 section 8.1.2), and so
 * looks like a load balancer. Then only the clients of the default route share a header. They are
 * recognized by a list of all other destinations, which is short on a host behind such a router.
 */
#ifndef XG_UDP_SPECIFIC_ROUTES_H
#define XG_UDP_SPECIFIC_ROUTES_H

#include "udp/route_changes.h"

#define XG_SPECIFIC_MAX 512	/* A search of this many takes a fraction of the stack's time. */

struct xg_specific_routes {
	int is_complete;	/* The list covers all routes and rules. */
	int is_current;		/* None of them has changed since the dump. */
	int is_wanted;		/* A reply has needed the list since the dump. */
	__u32 count;
	struct xg_selector list[XG_SPECIFIC_MAX];
};

/* Lists a route or a rule. A multipath default route is listed too, because its clients differ. */
static inline void xg_add_specific(struct xg_specific_routes *routes, struct nlmsghdr *message)
{
	struct xg_selector one = xg_destinations_of(message);
	int is_multipath = message->nlmsg_type == RTM_NEWROUTE &&
			   (xg_attribute(message, RTA_MULTIPATH) ||
			    (xg_attribute(message, RTA_NH_ID) && !xg_attribute(message, RTA_OIF)));

	if (!one.address_len || !(one.mask[0] || is_multipath))
		return;
	if (routes->count < XG_SPECIFIC_MAX)
		routes->list[routes->count++] = one;
	else
		routes->is_complete = 0;
}

static inline int xg_may_share(struct xg_specific_routes *routes, const __u8 *header,
			       const struct xg_udp_ends *ends)
{
	if (!memcmp(header, &ends->neighbour, 6))
		return 1;
	routes->is_wanted = 1;
	for (__u32 i = 0; routes->is_complete && i < routes->count; i++)
		if (xg_selects(&routes->list[i], (const __u64 *)ends->remote, ends->address_len, 0))
			return 0;
	return routes->is_complete;
}

/* Lists all routes or rules. Returns 0 if the kernel has refused, or if there are too many. */
static inline int xg_dump_specific(struct xg_specific_routes *routes, int fd, __u16 type,
				   void *buffer, size_t size)
{
	struct {
		struct nlmsghdr header;
		struct rtmsg route;
	} request = { { sizeof(request), type, NLM_F_REQUEST | NLM_F_DUMP, 0, 0 }, {} };
	ssize_t left = send(fd, &request, sizeof(request), MSG_DONTWAIT);

	while (left >= 0 && routes->is_complete &&
	       (left = recv(fd, buffer, size, MSG_DONTWAIT)) > 0)
		for (struct nlmsghdr *one = buffer; NLMSG_OK(one, left);
		     one = NLMSG_NEXT(one, left)) {
			if (one->nlmsg_type < NLMSG_MIN_TYPE)
				return one->nlmsg_type == NLMSG_DONE && routes->is_complete;
			xg_add_specific(routes, one);
		}
	return 0;
}

/* Reloads the list. `fd` has NETLINK_GET_STRICT_CHK, which leaves out the cached path MTUs. */
static inline void xg_load_specific(struct xg_specific_routes *routes, int fd, void *buffer,
				    size_t size)
{
	routes->is_wanted = 0;
	/* An abandoned dump cannot be cancelled, so each call discards a part of it. */
	if (recv(fd, buffer, size, MSG_DONTWAIT) > 0)
		return;
	routes->count = 0;
	routes->is_current = routes->is_complete = 1;
	routes->is_complete = xg_dump_specific(routes, fd, RTM_GETROUTE, buffer, size) &&
			      xg_dump_specific(routes, fd, RTM_GETRULE, buffer, size);
}

#endif
