/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Builds the header of a reply from the kernel's tables, if the firewall has refused to send it.
 *
 * The requests of a UdpSocket bypass conntrack, so an output chain takes its replies for new flows.
 * linux/netlink/routes.py makes the same lookups for the agent. These are in C, because a server
 * repeats them for each of thousands of clients.
 *
 * Source: rtnetlink(7); inet_rtm_getroute(), inet6_rtm_getroute() and neigh_get() in Linux 6.1.
 */
#ifndef XG_UDP_NEXT_HOP_H
#define XG_UDP_NEXT_HOP_H

#include <net/if.h>
#include <sys/ioctl.h>

#include "udp/flow_leases.h"
#include "udp/netlink_message.h"

#define XG_NETLINK_BODY_MAX 1024	/* A reply about one route or neighbour is far shorter. */
#define XG_REPLY_TTL 64

struct xg_uplink {
	int fd;		/* A NETLINK_ROUTE socket. */
	int ifindex;
	int vrf;	/* The index of the interface's VRF, or 0. */
};

struct xg_netlink_message {
	struct nlmsghdr header;
	union {
		struct rtmsg route;
		struct ndmsg neighbour;
		__u8 body[XG_NETLINK_BODY_MAX];
	};
};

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

static inline int xg_query_route(const struct xg_uplink *uplink, const struct xg_udp_ends *ends,
				 int has_source, struct xg_netlink_message *message)
{
	__u16 port_be = XG_BE16(ends->local_port);
	__u8 protocol = XG_PROTO_UDP;

	xg_begin_request(message, RTM_GETROUTE);
	message->route.rtm_family = xg_family(ends->address_len);
	message->route.rtm_dst_len = 8 * ends->address_len;
	xg_put_attribute(message, RTA_DST, ends->remote, ends->address_len);
	xg_put_attribute(message, RTA_IP_PROTO, &protocol, sizeof(protocol));
	xg_put_attribute(message, RTA_SPORT, &port_be, sizeof(port_be));
	if (uplink->vrf)
		xg_put_attribute(message, RTA_OIF, &uplink->vrf, sizeof(uplink->vrf));
	if (has_source) {
		message->route.rtm_src_len = 8 * ends->address_len;
		xg_put_attribute(message, RTA_SRC, ends->local, ends->address_len);
	}
	return xg_exchange(uplink->fd, message, RTM_NEWROUTE) &&
	       message->route.rtm_type == RTN_UNICAST;
}

/* Reads a route's gateway, and returns the length of its address, or 0 if it has none. An IPv4
 * route may have an IPv6 gateway (RFC 8950). */
static inline __u32 xg_read_gateway(struct nlmsghdr *route, __u32 len, __u8 address[16])
{
	__u8 via[sizeof(struct rtvia) + 16];

	if (xg_read_attribute(xg_attribute(route, RTA_GATEWAY), address, len))
		return len;
	if (!xg_read_attribute(xg_attribute(route, RTA_VIA), via, sizeof(via)))
		return 0;
	memcpy(address, via + sizeof(struct rtvia), 16);
	return 16;
}

/* Reads a neighbour's MAC address, which the kernel reports only while the entry is valid. No reply
 * passes the stack, so NTF_USE makes the kernel resolve or probe the neighbour. That request would
 * reset the flags of another program's entry. */
static inline int xg_query_neighbour(const struct xg_uplink *uplink, const __u8 *address, __u32 len,
				     __u8 *mac)
{
	struct xg_netlink_message request, reply;
	int exists;

	xg_begin_request(&request, RTM_GETNEIGH);
	request.neighbour.ndm_family = xg_family(len);
	request.neighbour.ndm_ifindex = uplink->ifindex;
	xg_put_attribute(&request, NDA_DST, address, len);
	reply = request;
	exists = xg_exchange(uplink->fd, &reply, RTM_NEWNEIGH);
	if (!exists || ((reply.neighbour.ndm_state & (NUD_STALE | NUD_FAILED)) &&
			!(reply.neighbour.ndm_flags & ~NTF_ROUTER) &&
			!xg_attribute(&reply.header, NDA_FLAGS_EXT))) {
		request.header.nlmsg_type = RTM_NEWNEIGH;
		request.header.nlmsg_flags |= NLM_F_ACK | (exists ? 0 : NLM_F_CREATE | NLM_F_EXCL);
		request.neighbour.ndm_flags = NTF_USE;
		xg_exchange(uplink->fd, &request, NLMSG_ERROR);
	}
	return exists && xg_read_attribute(xg_attribute(&reply.header, NDA_LLADDR), mac, 6);
}

/* Reads the interface's MAC address, and returns the MTU of a route through it, or 0. */
static inline __u32 xg_query_link(const struct xg_uplink *uplink, struct nlmsghdr *route, __u8 *mac)
{
	struct ifreq link = { .ifr_ifindex = uplink->ifindex };
	__u32 mtu = 0xffff;

	xg_read_attribute(xg_nested(xg_attribute(route, RTA_METRICS), RTAX_MTU), &mtu, sizeof(mtu));
	if (ioctl(uplink->fd, SIOCGIFNAME, &link) || ioctl(uplink->fd, SIOCGIFHWADDR, &link))
		return 0;
	memcpy(mac, link.ifr_hwaddr.sa_data, 6);
	if (ioctl(uplink->fd, SIOCGIFMTU, &link))
		return 0;
	return mtu < (__u32)link.ifr_mtu ? mtu : (__u32)link.ifr_mtu;
}

/* Writes the fields behind the MAC addresses, except for the length and the checksum. */
static inline void xg_write_ip_header(__u8 *frame, const struct xg_udp_ends *ends)
{
	__u32 len = ends->address_len;

	((struct xg_eth *)frame)->ethertype_be =
		XG_BE16(len == 4 ? XG_ETHERTYPE_IPV4 : XG_ETHERTYPE_IPV6);
	if (len == 4)
		*(struct xg_ipv4 *)(frame + XG_ETH_LEN) = (struct xg_ipv4){
			.version_ihl = 0x45, .fragment_be = XG_BE16(XG_IPV4_DF),
			.ttl = XG_REPLY_TTL, .protocol = XG_PROTO_UDP,
		};
	else
		*(struct xg_ipv6 *)(frame + XG_ETH_LEN) = (struct xg_ipv6){
			.version_class_flow_be = XG_BE32(6u << 28), .next_header = XG_PROTO_UDP,
			.hop_limit = XG_REPLY_TTL,
		};
	xg_copy_address(xg_addresses_in(frame, ends), ends->local, len);
	xg_copy_address(xg_addresses_in(frame, ends) + len, ends->remote, len);
}

/* Completes the table's request as the tc program would, and returns the header. Returns NULL
 * unless the route sends `len` bytes as one plain frame to a resolved neighbour on the uplink. */
static inline const __u8 *xg_build_header(const struct xg_uplink *uplink, struct xg_flows *table,
					  const struct xg_udp_ends *ends, __u32 len)
{
	struct xg_netlink_message message;
	struct nlmsghdr *route = &message.header;
	__u8 hop[16], *header = table->request.header;
	__u32 hop_len, mtu;
	int out = 0;

	/* The first lookup fails for a VIP that the host lacks. */
	if (!xg_query_route(uplink, ends, 1, &message) &&
	    !xg_query_route(uplink, ends, 0, &message))
		return NULL;
	xg_read_attribute(xg_attribute(route, RTA_OIF), &out, sizeof(out));
	if (out != uplink->ifindex || xg_attribute(route, RTA_ENCAP))
		return NULL;
	memcpy(hop, ends->remote, sizeof(hop));
	hop_len = xg_read_gateway(route, ends->address_len, hop) ?: ends->address_len;
	mtu = xg_query_link(uplink, route, header + 6);
	if (xg_ip_udp_len(ends) + len > mtu || !xg_query_neighbour(uplink, hop, hop_len, header))
		return NULL;
	xg_write_ip_header(header, ends);
	table->request.payload_len = mtu - xg_ip_udp_len(ends);
	table->request.is_copied = 1;
	return header;
}

#endif
