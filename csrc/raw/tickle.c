// SPDX-License-Identifier: BSD-2-Clause
/*
 * Builds and sends tickle ACKs and resets to TCP clients.
 */
#define _GNU_SOURCE
#include "raw/tickle.h"

#include <string.h>

#include "packet/packet_parse.h"

#define DATA_OFFSET 0x50
#define SEQ_HALF 0x80000000u
/* The window that a tickle advertises, which must not be zero. lwIP accepts a segment's window
 * before it checks the sequence number, and afterwards ignores the server's real window updates as
 * outdated (tcp_receive(), lwIP 2.1.3). A zero window would therefore stall an lwIP client. */
#define WINDOW 0xffff

struct segment {	/* A TCP header without options. */
	__u16 source_be, destination_be;
	__u32 seq_be, ack_be;
	__u8 offset, flags;
	__u16 window_be, checksum, urgent_be;
};

/* Computes the same CRC-32 as zlib. All hosts use it to divide the clients among themselves. */
static __u32 crc32(const __u8 *data, size_t len)
{
	__u32 crc = ~0u;

	while (len--) {
		crc ^= *data++;
		for (int bit = 0; bit < 8; bit++)
			crc = crc >> 1 ^ (crc & 1 ? 0xedb88320u : 0);
	}
	return ~crc;
}

static struct segment tickle(__u32 seq, __u32 ack)
{
	return (struct segment){ .seq_be = htonl(seq), .ack_be = htonl(ack), .flags = XG_TCP_ACK,
				 .window_be = htons(WINDOW) };
}

/* Completes a TCP header and queues it. The caller sets the sequence numbers, flags and window. */
static void add_segment(struct xg_raw_burst *burst, const struct xg_service *service,
			const void *client, size_t address_len, __u16 port_be, struct segment tcp)
{
	__u32 sum = htons(IPPROTO_TCP) + htons(sizeof(tcp));

	tcp.source_be = service->port_be;
	tcp.destination_be = port_be;
	tcp.offset = DATA_OFFSET;
	sum = xg_sum_words(xg_vip(service, address_len), address_len, sum);
	sum = xg_sum_words(client, address_len, sum);
	tcp.checksum = xg_fold_sum(xg_sum_words(&tcp, sizeof(tcp), sum));
	memcpy(xg_raw_burst_add(burst, service, client, address_len, IPPROTO_TCP, sizeof(tcp)),
	       &tcp, sizeof(tcp));
}

__u32 xg_tickle_send(const struct xg_raw_sender *sender, const void *keys, __u32 count, __u32 share,
		     __u32 shares, int with_syn)
{
	const size_t key_len =
		sender->family == 4 ? sizeof(struct xg_key4) : sizeof(struct xg_key6);
	const size_t address_len = sender->family == 4 ? 4 : 16;
	struct xg_raw_burst burst;
	__u32 clients = 0;

	burst.fd = sender->fd;
	burst.count = 0;
	for (const __u8 *key = keys; count; key += key_len, count--) {
		const struct xg_service *service;
		__u16 port_be, slot;

		memcpy(&port_be, key + address_len, sizeof(port_be));
		memcpy(&slot, key + address_len + sizeof(port_be), sizeof(slot));
		service = xg_service_by_slot(sender, slot);
		if (!service || crc32(key, key_len) % shares != share)
			continue;
		for (int i = 0; i < XG_TICKLE_SEGMENTS; i++) {
			struct segment tcp = tickle(i & 1 ? SEQ_HALF : 0, i & 2 ? SEQ_HALF : 0);

			if (with_syn)
				tcp.flags |= XG_TCP_SYN;
			add_segment(&burst, service, key, address_len, port_be, tcp);
		}
		clients++;
	}
	xg_raw_burst_send(&burst);
	return clients;
}

void xg_tickle_send_known(const struct xg_raw_sender *sender, const struct xg_event *events,
			  __u32 count, int resets)
{
	const size_t address_len = sender->family == 4 ? 4 : 16;
	struct xg_raw_burst burst;

	burst.fd = sender->fd;
	burst.count = 0;
	for (const struct xg_event *event = events; event < events + count; event++) {
		const struct xg_service *service = xg_service_by_slot(sender, event->slot);
		struct segment reset = { .seq_be = htonl(event->ack), .flags = XG_TCP_RST };

		if (service && event->family == sender->family)
			add_segment(&burst, service, event->address, address_len, event->port_be,
				    resets ? reset :
					     tickle(event->ack & SEQ_HALF, event->seq & SEQ_HALF));
	}
	xg_raw_burst_send(&burst);
}
