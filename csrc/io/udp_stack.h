/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Receives and sends UDP datagrams through ordinary sockets, with their local addresses.
 *
 * Source: IP_PKTINFO in ip(7); RFC 3542 section 6.
 */
#ifndef XG_IO_UDP_STACK_H
#define XG_IO_UDP_STACK_H

#include <errno.h>

#include "io/udp_frame.h"

struct xg_stack_message {
	struct msghdr header;
	struct iovec iov;
	union {
		struct sockaddr_in four;
		struct sockaddr_in6 six;
	} remote;
	_Alignas(struct cmsghdr) __u8 control[CMSG_SPACE(sizeof(struct in6_pktinfo))];
};

static inline void xg_begin_message(struct xg_stack_message *message, const void *data, size_t len)
{
	*message = (struct xg_stack_message){
		.iov = { (void *)data, len },
		.header = {
			.msg_name = &message->remote, .msg_namelen = sizeof(message->remote),
			.msg_iov = &message->iov, .msg_iovlen = 1,
			.msg_control = message->control, .msg_controllen = sizeof(message->control),
		},
	};
}

/* Receives from a socket that has IP_PKTINFO or IPV6_RECVPKTINFO, without waiting. Fills `ends`,
 * except for the local port, and returns the payload's length or -errno. */
static inline ssize_t xg_receive_from_stack(int fd, void *payload, size_t size,
					    struct xg_udp_ends *ends)
{
	struct xg_stack_message message;
	const void *info = CMSG_DATA((struct cmsghdr *)message.control);
	const struct in6_pktinfo *six = info;
	const struct in_pktinfo *four = info;
	ssize_t len;

	xg_begin_message(&message, payload, size);
	len = recvmsg(fd, &message.header, MSG_DONTWAIT);
	if (len < 0)
		return -errno;
	*ends = (struct xg_udp_ends){ .remote_port = XG_BE16(message.remote.four.sin_port) };
	if (message.remote.four.sin_family == AF_INET) {
		ends->address_len = 4;
		ends->is_broadcast = four->ipi_addr.s_addr != four->ipi_spec_dst.s_addr;
		memcpy(ends->remote, &message.remote.four.sin_addr, 4);
		memcpy(ends->local, &four->ipi_addr, 4);
	} else {
		ends->address_len = 16;
		memcpy(ends->remote, &message.remote.six.sin6_addr, 16);
		memcpy(ends->local, &six->ipi6_addr, 16);
	}
	return len;
}

static inline void *xg_put_control(struct xg_stack_message *message, int level, int type,
				   size_t len)
{
	struct cmsghdr *control = (struct cmsghdr *)message->control;

	*control = (struct cmsghdr){
		.cmsg_len = CMSG_LEN(len), .cmsg_level = level, .cmsg_type = type,
	};
	message->header.msg_controllen = CMSG_SPACE(len);
	return CMSG_DATA(control);
}

/* Sends a datagram without waiting, and returns 0 or the errno. The source address need not be the
 * one that the socket is bound to. `ifindex` is the scope of link-local addresses. */
static inline int xg_send_to_stack(int fd, int ifindex, const struct xg_udp_ends *ends,
				   const void *payload, size_t len)
{
	struct xg_stack_message message;

	xg_begin_message(&message, payload, len);
	message.remote.four.sin_family = xg_family(ends->address_len);
	message.remote.four.sin_port = XG_BE16(ends->remote_port);
	if (ends->address_len == 4) {
		struct in_pktinfo *info =
			xg_put_control(&message, SOL_IP, IP_PKTINFO, sizeof(*info));

		memcpy(&message.remote.four.sin_addr, ends->remote, 4);
		memcpy(&info->ipi_spec_dst, ends->local, 4);
	} else {
		struct in6_pktinfo *info =
			xg_put_control(&message, SOL_IPV6, IPV6_PKTINFO, sizeof(*info));

		memcpy(&message.remote.six.sin6_addr, ends->remote, 16);
		memcpy(&info->ipi6_addr, ends->local, 16);
		message.remote.six.sin6_scope_id = ifindex;
		info->ipi6_ifindex = IN6_IS_ADDR_LINKLOCAL(&info->ipi6_addr) ? ifindex : 0;
	}
	return sendmsg(fd, &message.header, MSG_DONTWAIT) < 0 ? errno : 0;
}

#endif
