// SPDX-License-Identifier: BSD-2-Clause
/*
 * Builds raw IP packets to clients and sends them with sendmmsg().
 */
#define _GNU_SOURCE
#include "raw/raw_send.h"

#include <netinet/ip.h>
#include <string.h>

#define TTL 64

__u32 xg_sum_words(const void *data, size_t len, __u32 sum)
{
	const __u8 *at = data;
	__u16 word;

	for (; len; at += sizeof(word), len -= sizeof(word)) {
		memcpy(&word, at, sizeof(word));
		sum += word;
	}
	return sum;
}

size_t xg_write_ip(__u8 *packet, const void *source, const void *to, size_t address_len,
		   __u8 protocol, size_t payload_len)
{
	struct iphdr four = {
		.version = 4, .ihl = 5, .tot_len = htons((__u16)(sizeof(four) + payload_len)),
		.frag_off = htons(IP_DF), .ttl = TTL, .protocol = protocol };
	struct ip6_hdr six = {
		.ip6_flow = htonl(6u << 28), .ip6_plen = htons((__u16)payload_len),
		.ip6_nxt = protocol, .ip6_hlim = TTL };

	if (address_len == 4) {
		memcpy(&four.saddr, source, address_len);
		memcpy(&four.daddr, to, address_len);
		memcpy(packet, &four, sizeof(four));
		return sizeof(four);
	}
	memcpy(&six.ip6_src, source, address_len);
	memcpy(&six.ip6_dst, to, address_len);
	memcpy(packet, &six, sizeof(six));
	return sizeof(six);
}

static void set_control(struct xg_client_packet *packet, struct msghdr *message, const void *source,
			size_t address_len)
{
	struct cmsghdr *header = (struct cmsghdr *)packet->control;
	struct in6_pktinfo six = {};
	struct in_pktinfo four = {};

	message->msg_control = header;
	if (address_len == 4) {
		memcpy(&four.ipi_spec_dst, source, address_len);
		*header = (struct cmsghdr){ CMSG_LEN(sizeof(four)), IPPROTO_IP, IP_PKTINFO };
		memcpy(CMSG_DATA(header), &four, sizeof(four));
		message->msg_controllen = CMSG_SPACE(sizeof(four));
		return;
	}
	memcpy(&six.ipi6_addr, source, address_len);
	*header = (struct cmsghdr){ CMSG_LEN(sizeof(six)), IPPROTO_IPV6, IPV6_PKTINFO };
	memcpy(CMSG_DATA(header), &six, sizeof(six));
	message->msg_controllen = CMSG_SPACE(sizeof(six));
}

__u8 *xg_raw_burst_add(struct xg_raw_burst *burst, const struct xg_service *service,
		       const void *client, size_t address_len, __u8 protocol, size_t payload_len)
{
	const void *source = xg_vip(service, address_len);
	struct xg_client_packet *packet;
	struct msghdr *message;
	size_t ip_len;

	if (burst->count == XG_RAW_BURST_MAX)
		xg_raw_burst_send(burst);
	packet = &burst->packets[burst->count];
	message = &burst->messages[burst->count++].msg_hdr;
	memset(&packet->client, 0, sizeof(packet->client));
	if (address_len == 4) {
		packet->client.four.sin_family = AF_INET;
		memcpy(&packet->client.four.sin_addr, client, address_len);
		message->msg_namelen = sizeof(packet->client.four);
	} else {
		packet->client.six.sin6_family = AF_INET6;
		memcpy(&packet->client.six.sin6_addr, client, address_len);
		message->msg_namelen = sizeof(packet->client.six);
	}
	ip_len = xg_write_ip(packet->bytes, source, client, address_len, protocol, payload_len);
	packet->iov.iov_base = packet->bytes;
	packet->iov.iov_len = ip_len + payload_len;
	message->msg_name = &packet->client;
	message->msg_iov = &packet->iov;
	message->msg_iovlen = 1;
	set_control(packet, message, source, address_len);
	return packet->bytes + ip_len;
}

void xg_raw_burst_send(struct xg_raw_burst *burst)
{
	for (unsigned int done = 0; done < burst->count;) {
		int sent = sendmmsg(burst->fd, burst->messages + done, burst->count - done,
				    MSG_DONTWAIT);

		done += sent > 0 ? (unsigned int)sent : 1;	/* A rejected packet is skipped. */
	}
	burst->count = 0;
}
