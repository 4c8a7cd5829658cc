/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Sends raw IP packets from VIPs to many clients with few system calls.
 */
#ifndef XG_RAW_SEND_H
#define XG_RAW_SEND_H

#include <netinet/in.h>
#include <netinet/ip6.h>
#include <stddef.h>
#include <sys/socket.h>

#include "packet/services.h"
#include "packet/xg_types.h"

#define XG_RAW_BURST_MAX 128u	/* The maximum number of packets per system call. */
#define XG_RAW_PAYLOAD_MAX 56u	/* The maximum IP payload, in bytes. */

/* The socket and the services with which packets are sent to the clients of one family. */
struct xg_raw_sender {
	int fd;		/* A raw socket of `family` that sends packets with their own IP header. */
	int family;	/* 4 or 6. Events of the other family are skipped. */
	/* The services, indexed by slot. A service with port 0 is skipped. */
	const struct xg_service *services;
	__u32 service_count;
};

struct xg_client_packet {
	union {
		struct sockaddr_in four;
		struct sockaddr_in6 six;
	} client;
	/* The control message sets the source address, so that source-based routing applies as it
	 * does to the proxy's own packets. */
	_Alignas(struct cmsghdr) __u8 control[CMSG_SPACE(sizeof(struct in6_pktinfo))];
	__u8 bytes[sizeof(struct ip6_hdr) + XG_RAW_PAYLOAD_MAX];
	struct iovec iov;
};

struct xg_raw_burst {
	int fd;		/* A raw socket that sends packets with their own IP header. */
	unsigned int count;
	struct xg_client_packet packets[XG_RAW_BURST_MAX];
	struct mmsghdr messages[XG_RAW_BURST_MAX];
};

/* Writes an IP header and returns its length. `source` and `to` are addresses of `address_len`
 * bytes in network order. The IPv4 checksum is left at 0, since the kernel sets it when sending. */
size_t xg_write_ip(__u8 *packet, const void *source, const void *to, size_t address_len,
		   __u8 protocol, size_t payload_len);

/* Appends a packet from the service's VIP to a client, and returns a pointer to its payload. The
 * caller must write the payload before it adds another packet or sends the burst. */
__u8 *xg_raw_burst_add(struct xg_raw_burst *burst, const struct xg_service *service,
		       const void *client, size_t address_len, __u8 protocol, size_t payload_len);

/* Sends the queued packets. Packets that the kernel rejects are dropped. */
void xg_raw_burst_send(struct xg_raw_burst *burst);

/* Returns the service in a slot, or NULL if its clients must be skipped. */
static inline const struct xg_service *xg_service_by_slot(const struct xg_raw_sender *sender,
							  __u16 slot)
{
	const struct xg_service *rows = sender->services;

	return slot < sender->service_count && rows[slot].port_be ? &rows[slot] : NULL;
}

/* Returns the service's VIP as `address_len` bytes in network order. */
static inline const void *xg_vip(const struct xg_service *service, size_t address_len)
{
	return address_len == 4 ? &service->vip_be[3] : service->vip_be;
}

/* Adds `data` to an Internet checksum (RFC 1071). `len` must be even. */
__u32 xg_sum_words(const void *data, size_t len, __u32 sum);

static inline __u16 xg_fold_sum(__u32 sum)
{
	sum = (sum & 0xffff) + (sum >> 16);
	return (__u16)~(sum + (sum >> 16));
}

#endif
