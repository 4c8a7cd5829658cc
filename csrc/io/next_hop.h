/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Looks up the next hop and the path MTU of a UDP datagram in the kernel's tables.
 *
 * netlink/routes.py does the same for the agent. This lookup is in C, because a server repeats it
 * for each of thousands of clients.
 *
 * Source: rtnetlink(7); inet_rtm_getroute(), inet6_rtm_getroute() and neigh_get() in Linux 6.1.
 */
#ifndef XG_IO_NEXT_HOP_H
#define XG_IO_NEXT_HOP_H

#include <linux/neighbour.h>
#include <linux/rtnetlink.h>
#include <net/if.h>
#include <sys/ioctl.h>

#include "io/udp_frame.h"

#define XG_NETLINK_BODY_MAX 1024	/* A reply about one route or neighbour is far shorter. */

struct xg_next_hop {
	__u8 source[16];	/* The datagram's source address. */
	__u8 macs[12];		/* The destination and source of its Ethernet header. */
	__u16 mtu;
	__u8 is_gateway;
};

struct xg_netlink_message {
	struct nlmsghdr header;
	union {
		struct rtmsg route;
		struct ndmsg neighbour;
		__u8 body[XG_NETLINK_BODY_MAX];
	};
};

_Static_assert(sizeof(struct rtmsg) == sizeof(struct ndmsg), "the attributes begin at one offset");

static inline void xg_begin_request(struct xg_netlink_message *message, __u16 type)
{
	message->header = (struct nlmsghdr){
		.nlmsg_len = NLMSG_LENGTH(sizeof(struct rtmsg)), .nlmsg_type = type,
		.nlmsg_flags = NLM_F_REQUEST,
	};
	message->route = (struct rtmsg){};
}

static inline void xg_put_attribute(struct xg_netlink_message *message, __u16 type,
				    const void *value, __u16 len)
{
	struct rtattr *attribute = (void *)((__u8 *)message + message->header.nlmsg_len);

	memset(attribute, 0, RTA_SPACE(len));
	*attribute = (struct rtattr){ RTA_LENGTH(len), type };
	memcpy(RTA_DATA(attribute), value, len);
	message->header.nlmsg_len += RTA_SPACE(len);
}

/* Replaces a request with its reply, and returns whether that has the given type. The kernel
 * replies before send() returns. */
static inline int xg_exchange(int fd, struct xg_netlink_message *message, __u16 type)
{
	ssize_t len;

	if (send(fd, message, message->header.nlmsg_len, MSG_DONTWAIT) < 0)
		return 0;
	len = recv(fd, message, sizeof(*message), MSG_DONTWAIT);
	return len >= (ssize_t)NLMSG_LENGTH(sizeof(struct rtmsg)) &&
	       message->header.nlmsg_len <= len && message->header.nlmsg_type == type;
}

static inline struct rtattr *xg_find_attribute(struct rtattr *attribute, int len, __u16 type)
{
	for (; RTA_OK(attribute, len); attribute = RTA_NEXT(attribute, len))
		if ((attribute->rta_type & NLA_TYPE_MASK) == type)
			return attribute;
	return NULL;
}

static inline struct rtattr *xg_attribute(struct xg_netlink_message *message, __u16 type)
{
	return xg_find_attribute(RTM_RTA(&message->route), RTM_PAYLOAD(&message->header), type);
}

/* Copies an attribute's value if it exists and has `len` bytes, and returns whether it did. */
static inline int xg_read_attribute(const struct rtattr *attribute, void *value, size_t len)
{
	if (!attribute || RTA_PAYLOAD(attribute) != len)
		return 0;
	memcpy(value, RTA_DATA(attribute), len);
	return 1;
}

static inline int xg_query_route(int fd, const struct xg_udp_ends *ends,
				 struct xg_netlink_message *message)
{
	__u16 port_be = XG_BE16(ends->local_port);
	__u8 protocol = XG_PROTO_UDP;

	xg_begin_request(message, RTM_GETROUTE);
	message->route.rtm_family = xg_family(ends->address_len);
	message->route.rtm_dst_len = 8 * ends->address_len;
	xg_put_attribute(message, RTA_DST, ends->remote, ends->address_len);
	xg_put_attribute(message, RTA_IP_PROTO, &protocol, sizeof(protocol));
	xg_put_attribute(message, RTA_SPORT, &port_be, sizeof(port_be));
	if (xg_has_source(ends)) {
		message->route.rtm_src_len = 8 * ends->address_len;
		xg_put_attribute(message, RTA_SRC, ends->local, ends->address_len);
	}
	return xg_exchange(fd, message, RTM_NEWROUTE) && message->route.rtm_type == RTN_UNICAST;
}

/* Reads a route's gateway, and returns the length of its address, or 0 if it has none. An IPv4
 * route may have an IPv6 gateway (RFC 8950). */
static inline __u32 xg_read_gateway(struct xg_netlink_message *route, __u32 len, __u8 address[16])
{
	__u8 via[sizeof(struct rtvia) + 16];

	if (xg_read_attribute(xg_attribute(route, RTA_GATEWAY), address, len))
		return len;
	if (!xg_read_attribute(xg_attribute(route, RTA_VIA), via, sizeof(via)))
		return 0;
	memcpy(address, via + sizeof(struct rtvia), 16);
	return 16;
}

/* Reads a neighbour's MAC address. The kernel reports it only while the entry is valid. */
static inline int xg_query_neighbour(int fd, int ifindex, const __u8 *address, __u32 len, __u8 *mac)
{
	struct xg_netlink_message message;

	xg_begin_request(&message, RTM_GETNEIGH);
	message.neighbour.ndm_family = xg_family(len);
	message.neighbour.ndm_ifindex = ifindex;
	xg_put_attribute(&message, NDA_DST, address, len);
	return xg_exchange(fd, &message, RTM_NEWNEIGH) &&
	       xg_read_attribute(xg_attribute(&message, NDA_LLADDR), mac, 6);
}

/* Reads the interface's MAC address, and limits the MTU by its own and by the route's. */
static inline int xg_query_link(int fd, int ifindex, struct rtattr *metrics,
				struct xg_next_hop *hop)
{
	struct ifreq link = { .ifr_ifindex = ifindex };
	__u32 mtu = 0xffff;

	if (metrics)
		xg_read_attribute(
			xg_find_attribute(RTA_DATA(metrics), RTA_PAYLOAD(metrics), RTAX_MTU), &mtu,
			sizeof(mtu));
	if (ioctl(fd, SIOCGIFNAME, &link) || ioctl(fd, SIOCGIFMTU, &link))
		return 0;
	hop->mtu = mtu < (__u32)link.ifr_mtu ? mtu : (__u32)link.ifr_mtu;
	if (ioctl(fd, SIOCGIFHWADDR, &link))
		return 0;
	memcpy(hop->macs + 6, link.ifr_hwaddr.sa_data, 6);
	return 1;
}

/* Fills `hop`, and returns 1. Returns 0 unless the kernel would send the datagram as a plain frame
 * to a resolved neighbour on this interface. `fd` is a NETLINK_ROUTE socket. */
static inline int xg_find_next_hop(int fd, int ifindex, const struct xg_udp_ends *ends,
				   struct xg_next_hop *hop)
{
	struct xg_netlink_message route;
	__u32 len = ends->address_len, gateway_len;
	__u8 gateway[16];
	int out = 0;

	if (!xg_query_route(fd, ends, &route) || xg_attribute(&route, RTA_ENCAP) ||
	    !xg_read_attribute(xg_attribute(&route, RTA_OIF), &out, sizeof(out)) || out != ifindex)
		return 0;
	memcpy(hop->source, ends->local, sizeof(hop->source));
	if (!xg_has_source(ends) &&
	    !xg_read_attribute(xg_attribute(&route, RTA_PREFSRC), hop->source, len))
		return 0;
	gateway_len = xg_read_gateway(&route, len, gateway);
	hop->is_gateway = gateway_len != 0;
	return (gateway_len ? xg_query_neighbour(fd, ifindex, gateway, gateway_len, hop->macs) :
			      xg_query_neighbour(fd, ifindex, ends->remote, len, hop->macs)) &&
	       xg_query_link(fd, ifindex, xg_attribute(&route, RTA_METRICS), hop);
}

#endif
