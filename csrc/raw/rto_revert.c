// SPDX-License-Identifier: BSD-2-Clause
/*
 * Builds and sends the ICMP errors that revert a TCP client's RTO backoff (RFC 6069).
 */
#define _GNU_SOURCE
#include "raw/rto_revert.h"

#include <string.h>

#define TCP_LEN 20u
#define IPV4_CHECKSUM_OFFSET 10

struct error {	/* The header of an ICMP or ICMPv6 error. */
	__u8 type, code;
	__u16 checksum;
	__u32 unused;
};

struct quoted {	/* The first 8 bytes of the TCP header, which an error must quote (RFC 792). */
	__u16 source_be, destination_be;
	__u32 seq_be;
};

static const struct error host_unreachable = { .type = 3, .code = 1 };
static const struct error no_route = { .type = 1, .code = 0 };	/* The ICMPv6 equivalent. */

/* Writes an ICMP error that quotes a segment from the client to the service. Returns the error's
 * length. */
static size_t write_error(__u8 *message, const struct xg_service *service,
			  const struct xg_event *event, size_t address_len)
{
	struct error error = address_len == 4 ? host_unreachable : no_route;
	const void *vip = xg_vip(service, address_len);
	struct quoted quoted = {
		.source_be = event->port_be, .destination_be = service->port_be,
		.seq_be = htonl(event->seq) };
	__u8 *ip = message + sizeof(error);
	size_t ip_len = xg_write_ip(ip, event->address, vip, address_len, IPPROTO_TCP, TCP_LEN);
	size_t len = sizeof(error) + ip_len + sizeof(quoted);
	__u32 sum = 0;

	if (address_len == 4) {
		__u16 checksum = xg_fold_sum(xg_sum_words(ip, ip_len, 0));

		memcpy(ip + IPV4_CHECKSUM_OFFSET, &checksum, sizeof(checksum));
	} else {	/* The ICMPv6 checksum covers a pseudo-header. */
		sum = htons(IPPROTO_ICMPV6) + htons((__u16)len);
		sum = xg_sum_words(vip, address_len, sum);
		sum = xg_sum_words(event->address, address_len, sum);
	}
	memcpy(ip + ip_len, &quoted, sizeof(quoted));
	memcpy(message, &error, sizeof(error));
	error.checksum = xg_fold_sum(xg_sum_words(message, len, sum));
	memcpy(message, &error, sizeof(error));
	return len;
}

/* Queues one ICMP error for each client. */
static void send_once(const struct xg_raw_sender *sender, const struct xg_event *events,
		      __u32 count, struct xg_raw_burst *burst)
{
	const size_t address_len = sender->family == 4 ? 4 : 16;
	const __u8 protocol = sender->family == 4 ? IPPROTO_ICMP : IPPROTO_ICMPV6;
	__u8 message[XG_RAW_PAYLOAD_MAX];

	for (const struct xg_event *event = events; event < events + count; event++) {
		const struct xg_service *service = xg_service_by_slot(sender, event->slot);
		size_t len;

		if (!service || event->family != sender->family)
			continue;
		len = write_error(message, service, event, address_len);
		memcpy(xg_raw_burst_add(burst, service, event->address, address_len, protocol, len),
		       message, len);
	}
}

void xg_rto_revert_send(const struct xg_raw_sender *sender, const struct xg_event *events,
			__u32 count, __u32 doublings)
{
	struct xg_raw_burst burst;

	burst.fd = sender->fd;
	burst.count = 0;
	/* Each round sends one error to every client. A full queue on the path then drops only one
	 * of a client's errors, and not all of them. */
	for (__u32 i = 0; i < doublings; i++)
		send_once(sender, events, count, &burst);
	xg_raw_burst_send(&burst);
}
