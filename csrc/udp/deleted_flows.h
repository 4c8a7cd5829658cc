/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Ends the receive leases of flows whose conntrack entries were deleted, as after a ban.
 *
 * Otherwise the client is still answered, and a reply through the stack creates a new entry, by
 * which the firewall takes the client's datagrams for established. The send lease stays, so that
 * the replies to earlier requests create no entry either.
 */
#ifndef XG_UDP_DELETED_FLOWS_H
#define XG_UDP_DELETED_FLOWS_H

#include <linux/netfilter/nfnetlink_conntrack.h>

#include "udp/flow_leases.h"
#include "udp/netlink_message.h"

static inline void xg_revoke_tuple(struct xg_flows *table, struct rtattr *tuple, __u32 len)
{
	struct rtattr *ip = xg_nested(tuple, CTA_TUPLE_IP), *l4 = xg_nested(tuple, CTA_TUPLE_PROTO);
	__u16 local_be = 0, remote_be = 0;
	struct xg_flow_key key = {};
	struct xg_flow *flow;

	xg_read_attribute(xg_nested(ip, len == 4 ? CTA_IP_V4_SRC : CTA_IP_V6_SRC), key.remote, len);
	xg_read_attribute(xg_nested(l4, CTA_PROTO_SRC_PORT), &remote_be, sizeof(remote_be));
	xg_read_attribute(xg_nested(l4, CTA_PROTO_DST_PORT), &local_be, sizeof(local_be));
	key.ports = xg_flow_ports(XG_BE16(local_be), XG_BE16(remote_be), len);
	if ((flow = xg_find_flow(xg_flow_home(table, &key), &key)))
		flow->receive.until_ns = 0;
}

/* Applies an IPCTNL_MSG_CT_DELETE of `size` bytes. Either side may have begun the flow. */
static inline void xg_revoke(struct xg_flows *table, void *message, int size)
{
	struct nfgenmsg *head = NLMSG_DATA(message);

	size -= NLMSG_LENGTH(sizeof(*head));
	for (int type = CTA_TUPLE_ORIG; type <= CTA_TUPLE_REPLY; type++)
		xg_revoke_tuple(table, xg_find_attribute((void *)(head + 1), size, type),
				head->nfgen_family == AF_INET ? 4 : 16);
}

static inline void xg_revoke_all(struct xg_flows *table)
{
	for (size_t i = 0; i < sizeof(table->flows) / sizeof(*table->flows); i++)
		table->flows[i].receive.until_ns = 0;
}

#endif
