/* SPDX-License-Identifier: BSD-2-Clause */
/* Reads the attributes of netlink messages (netlink(7), rtnetlink(7)). */
#ifndef XG_UDP_NETLINK_MESSAGE_H
#define XG_UDP_NETLINK_MESSAGE_H

#include <linux/neighbour.h>
#include <linux/rtnetlink.h>
#include <string.h>

_Static_assert(sizeof(struct rtmsg) == sizeof(struct ndmsg), "the attributes begin at one offset");

static inline struct rtattr *xg_find_attribute(struct rtattr *attribute, int len, __u16 type)
{
	for (; RTA_OK(attribute, len); attribute = RTA_NEXT(attribute, len))
		if ((attribute->rta_type & NLA_TYPE_MASK) == type)
			return attribute;
	return NULL;
}

/* Returns an attribute of a route, a rule or a neighbour, or NULL. */
static inline struct rtattr *xg_attribute(struct nlmsghdr *message, __u16 type)
{
	return xg_find_attribute(RTM_RTA(NLMSG_DATA(message)), RTM_PAYLOAD(message), type);
}

static inline struct rtattr *xg_nested(struct rtattr *outer, __u16 type)
{
	return outer ? xg_find_attribute(RTA_DATA(outer), RTA_PAYLOAD(outer), type) : NULL;
}

/* Copies an attribute's value if it exists and has `len` bytes, and returns whether it did. */
static inline int xg_read_attribute(const struct rtattr *attribute, void *value, size_t len)
{
	if (!attribute || RTA_PAYLOAD(attribute) != len)
		return 0;
	memcpy(value, RTA_DATA(attribute), len);
	return 1;
}

#endif
