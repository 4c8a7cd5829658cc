/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Receives and sends UDP datagrams through ordinary sockets, with their local addresses.
 *
 * Source: IP_PKTINFO in ip(7); RFC 3542 section 6.
 */
#ifndef XG_UDP_STACK_H
#define XG_UDP_STACK_H

#include <errno.h>

#include "udp/udp_frame.h"

#define XG_BATCH 32

union xg_address {
	struct sockaddr_in four;
	struct sockaddr_in6 six;
};

/* The arguments of recvmmsg(). Only the pages that are used take memory. */
struct xg_batch {
	struct mmsghdr headers[XG_BATCH];
	struct iovec vectors[XG_BATCH];
	union xg_address remotes[XG_BATCH];
	/* The program may have enabled other control messages, such as timestamps. */
	_Alignas(struct cmsghdr) __u8 controls[XG_BATCH][256];
	__u8 payloads[XG_BATCH][65536 + 64];
};

/* Receives up to `most` datagrams without waiting, and returns their number or -errno. */
static inline int xg_receive_from_stack(int fd, struct xg_batch *batch, size_t most)
{
	int count = most < XG_BATCH ? most : XG_BATCH;

	for (int i = 0; i < count; i++) {
		batch->vectors[i] = (struct iovec){ batch->payloads[i], sizeof(*batch->payloads) };
		batch->headers[i].msg_hdr = (struct msghdr){
			.msg_name = &batch->remotes[i], .msg_namelen = sizeof(*batch->remotes),
			.msg_iov = &batch->vectors[i], .msg_iovlen = 1,
			.msg_control = batch->controls[i],
			.msg_controllen = sizeof(*batch->controls),
		};
	}
	count = recvmmsg(fd, batch->headers, count, MSG_DONTWAIT, NULL);
	return count < 0 ? -errno : count;
}

static inline void xg_read_control(const struct cmsghdr *control, struct xg_udp_ends *ends)
{
	const struct in6_pktinfo *six = (const void *)CMSG_DATA(control);
	const struct in_pktinfo *four = (const void *)six;

	if (control->cmsg_level == SOL_IP && control->cmsg_type == IP_PKTINFO) {
		ends->ifindex = four->ipi_ifindex;
		ends->is_broadcast = four->ipi_addr.s_addr != four->ipi_spec_dst.s_addr;
		memcpy(ends->local, &four->ipi_addr, 4);
	} else if (control->cmsg_level == SOL_IPV6 && control->cmsg_type == IPV6_PKTINFO) {
		ends->ifindex = six->ipi6_ifindex;
		xg_copy_address(ends->local, six->ipi6_addr.s6_addr + 16 - ends->address_len,
				ends->address_len);
	}
}

/* Returns payload `i` of a batch. Fills `ends`, which the caller has zeroed, except for the local
 * port. The local address needs IP_PKTINFO or IPV6_RECVPKTINFO. */
static inline const __u8 *xg_read_message(struct xg_batch *batch, int i, struct xg_udp_ends *ends,
					  __u32 *len)
{
	const union xg_address *remote = &batch->remotes[i];
	struct msghdr *header = &batch->headers[i].msg_hdr;

	ends->remote_port = XG_BE16(remote->four.sin_port);
	if (remote->four.sin_family == AF_INET) {
		ends->address_len = 4;
		memcpy(ends->remote, &remote->four.sin_addr, 4);
	} else {
		ends->address_len = IN6_IS_ADDR_V4MAPPED(&remote->six.sin6_addr) ? 4 : 16;
		ends->scope = remote->six.sin6_scope_id;
		xg_copy_address(ends->remote,
				remote->six.sin6_addr.s6_addr + 16 - ends->address_len,
				ends->address_len);
	}
	for (struct cmsghdr *one = CMSG_FIRSTHDR(header); one; one = CMSG_NXTHDR(header, one))
		xg_read_control(one, ends);
	*len = batch->headers[i].msg_len;
	return batch->payloads[i];
}

/* Sends a datagram without waiting, and returns 0 or the errno. With an `ifindex`, which is the
 * scope of link-local addresses, the source is that of `ends`. With 0, it is the socket's. A
 * dual-stack socket accepts an AF_INET address (udpv6_sendmsg() in net/ipv6/udp.c). */
static inline int xg_send_to_stack(int fd, int ifindex, const struct xg_udp_ends *ends,
				   const void *payload, size_t len)
{
	_Alignas(struct cmsghdr) __u8 control[CMSG_SPACE(sizeof(struct in6_pktinfo))] = {};
	struct cmsghdr *head = (void *)control;
	struct in6_pktinfo *six = (void *)CMSG_DATA(head);
	struct in_pktinfo *four = (void *)six;
	union xg_address remote = { .six = { .sin6_family = xg_family(ends->address_len),
					     .sin6_port = XG_BE16(ends->remote_port),
					     .sin6_scope_id = ends->scope ?: (__u32)ifindex } };
	struct msghdr header = {
		.msg_name = &remote, .msg_namelen = sizeof(remote), .msg_control = control,
		.msg_iov = &(struct iovec){ (void *)payload, len }, .msg_iovlen = 1,
	};

	if (ends->address_len == 4) {
		head->cmsg_level = SOL_IP, head->cmsg_type = IP_PKTINFO;
		header.msg_controllen = head->cmsg_len = CMSG_LEN(sizeof(*four));
		memcpy(&remote.four.sin_addr, ends->remote, 4);
		memcpy(&four->ipi_spec_dst, ends->local, 4);
	} else {
		head->cmsg_level = SOL_IPV6, head->cmsg_type = IPV6_PKTINFO;
		header.msg_controllen = head->cmsg_len = CMSG_LEN(sizeof(*six));
		memcpy(&remote.six.sin6_addr, ends->remote, 16);
		memcpy(&six->ipi6_addr, ends->local, 16);
		six->ipi6_ifindex = IN6_IS_ADDR_LINKLOCAL(&six->ipi6_addr) ? ifindex : 0;
	}
	if (ifindex)
		return sendmsg(fd, &header, MSG_DONTWAIT) < 0 ? errno : 0;
	return sendto(fd, payload, len, MSG_DONTWAIT, header.msg_name, sizeof(remote)) < 0 ? errno :
											     0;
}

/* Returns the number by which a BPF program recognizes a socket, or 0. */
static inline __u64 xg_socket_cookie(int fd)
{
	__u64 cookie = 0;

	getsockopt(fd, SOL_SOCKET, SO_COOKIE, &cookie, &(socklen_t){ sizeof(cookie) });
	return cookie;
}

#endif
