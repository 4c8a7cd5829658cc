/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Skips parsing for frames whose headers match those of the last parsed frame.
 *
 * Frames to one service differ only in a few header fields, such as the client's address and port.
 * The fields that stay the same form a pattern. Each new frame is compared with the pattern by two
 * 16-byte loads, and for IPv6 by one more for the port. If the frame matches, three of its header
 * words are saved, and the outer headers are later built from those words.
 *
 * Only forward.c and explain.c include this file.
 */
#ifndef XG_HEADER_MATCH_H
#define XG_HEADER_MATCH_H

#include <stdbool.h>
#include <string.h>

#include "forward/forwarder.h"
#include "forward/flow_hashes.h"

typedef __u64 word_pair __attribute__((vector_size(16)));

/* The offsets of the two 16-byte loads in an untagged IPv4 frame without IP options. */
#define HEAD_OFFSET 12
#define ENDPOINTS_OFFSET 26
/* The bits of the first load that must match, in little-endian order: EtherType, IP version, header
 * length, fragment offset, all IP flags except DF, and protocol. */
static const word_pair head_mask = { 0x0000000000ffffffull, 0x00000000ff00ffbfull };
/* The bits of the second load that must match: destination address and destination port. */
static const word_pair endpoints_mask = { 0xffffffff00000000ull, 0x00000000ffff0000ull };

/* In an untagged IPv6 frame without extension headers, the first load must match in the EtherType,
 * the IP version and the next header. The second load is the destination address. */
static const word_pair head6_mask = { 0x0000000000f0ffffull, 0x00000000000000ffull };
#define DESTINATION6_OFFSET 38

/* The value of `pattern.len` while there is no pattern. No frame is this long, so none matches. */
#define NO_PATTERN UINT32_MAX

struct pattern {
	word_pair head, endpoints;	/* The expected words, with their masks already applied. */
	const struct xg_service *service;
	uint32_t len;		/* The minimum frame length, which includes the transport header. */
	uint16_t slot;
	/* The byte at `flags_offset`, masked with `flags_mask`, must equal `flags`. For TCP, this
	 * requires that ACK is set and SYN is clear. */
	uint8_t flags_offset;
	uint8_t flags_mask;
	uint8_t flags;
	uint8_t family;
};

struct ipv4_tcp_headers {
	struct xg_eth eth;
	struct xg_ipv4 ip;
	struct xg_tcp tcp;	/* A UDP header has its ports at the same offsets. */
} XG_UNALIGNED;

struct ipv6_tcp_headers {
	struct xg_eth eth;
	struct xg_ipv6 ip;
	struct xg_tcp tcp;
} XG_UNALIGNED;

/* Returns a header word in the format of `heads` in struct xg_header_words, with only the TOS and
 * the IP length set. */
static inline __u64 head_of(__u32 tos, __u32 ip_len)
{
	return (__u64)XG_BE16(ip_len) << 32 | tos << 24;
}

static inline __u32 head_tos(__u64 head)
{
	return head >> 24 & 0xff;
}

static inline __u32 head_ip_len(__u64 head)
{
	return (head >> 32 & 0xff) << 8 | (head >> 40 & 0xff);
}

static inline word_pair words_at(const struct xg_frame *frame, uint32_t at)
{
	word_pair words;

	memcpy(&words, frame->data + at, sizeof(words));
	return words;
}

/* Saves the frame's headers as the pattern for the following frames. Does nothing unless the frame
 * is untagged and unfragmented, and has no IP options or extension headers. `packet` is the
 * parser's output. */
static inline void save_pattern(struct pattern *pattern, const struct xg_frame *frame,
				const struct xg_packet *packet,
				const struct xg_service *service)
{
	const bool is_tcp = packet->protocol == XG_PROTO_TCP;
	const bool is_ipv4 = packet->family == 4;

	if (packet->fragment != XG_FRAGMENT_NONE || packet->l3_offset != XG_ETH_LEN ||
	    packet->l4_offset != XG_ETH_LEN + (is_ipv4 ? XG_IPV4_LEN : XG_IPV6_LEN))
		return;
	*pattern = (struct pattern){
		.head = words_at(frame, HEAD_OFFSET) & (is_ipv4 ? head_mask : head6_mask),
		.endpoints = is_ipv4 ? words_at(frame, ENDPOINTS_OFFSET) & endpoints_mask :
				       words_at(frame, DESTINATION6_OFFSET),
		.service = service,
		.len = packet->l4_offset + (is_tcp ? XG_TCP_LEN : XG_UDP_LEN),
		.slot = service->slot,
		.flags_offset = packet->l4_offset + (is_tcp ? offsetof(struct xg_tcp, flags) : 0),
		.flags_mask = is_tcp ? XG_TCP_ACK | XG_TCP_SYN : 0,
		.flags = is_tcp ? XG_TCP_ACK : 0,
		.family = packet->family,
	};
}

/* Returns whether the frame matches the pattern and has headroom for the longest outer headers. A
 * matching frame is addressed to pattern->service and is not a TCP SYN. On a match, the function
 * saves the header words at index `at` of `matched`, and writes the session key to `key`. */
static inline bool matches_pattern(const struct pattern *pattern, const struct xg_frame *frame,
				   struct xg_header_words *matched, uint32_t at, __u64 *key)
{
	const uint8_t *data = frame->data;
	word_pair head, endpoints, differs;
	uint32_t payload_len,
		payload_max = frame->len - pattern->len; /* Bytes after the headers. */

	if (frame->len < pattern->len || frame->headroom < XG_TEMPLATE_BYTES)
		return false;
	head = words_at(frame, HEAD_OFFSET);
	endpoints = words_at(frame, ENDPOINTS_OFFSET);
	differs = ((head & head_mask) ^ pattern->head) |
		  ((endpoints & endpoints_mask) ^ pattern->endpoints);
	payload_len = head_ip_len(head[0]) - (pattern->len - XG_ETH_LEN);
	if ((differs[0] | differs[1]) || payload_len > payload_max ||
	    (data[pattern->flags_offset] & pattern->flags_mask) != pattern->flags)
		return false;
	matched->heads[at] = head[0];
	matched->addresses[at] = endpoints[0];
	matched->ports[at] = endpoints[1];
	*key = (__u32)endpoints[0] | (endpoints[1] & 0xffff) << 32 | (__u64)pattern->slot << 48;
	return true;
}

/* Works like matches_pattern(), for an IPv6 pattern. `key` has three words. */
static inline bool matches_pattern6(const struct pattern *pattern, const struct xg_frame *frame,
				    struct xg_header_words *matched, uint32_t at, __u64 *key)
{
	const struct ipv6_tcp_headers *headers = (const void *)frame->data;
	struct xg_packet packet = { .family = 6 };
	word_pair differs;
	uint32_t ip_len;

	if (frame->len < pattern->len || frame->headroom < XG_TEMPLATE_BYTES)
		return false;
	differs = ((words_at(frame, HEAD_OFFSET) & head6_mask) ^ pattern->head) |
		  (words_at(frame, DESTINATION6_OFFSET) ^ pattern->endpoints);
	ip_len = XG_IPV6_LEN + XG_BE16(headers->ip.payload_len_be);
	if ((differs[0] | differs[1]) ||
	    headers->tcp.destination_port_be != pattern->service->port_be ||
	    XG_ETH_LEN + ip_len < pattern->len || XG_ETH_LEN + ip_len > frame->len ||
	    ip_len > UINT16_MAX ||
	    (frame->data[pattern->flags_offset] & pattern->flags_mask) != pattern->flags)
		return false;
	memcpy(packet.source_be, headers->ip.source_be, sizeof(packet.source_be));
	packet.source_port_be = headers->tcp.source_port_be;
	matched->heads[at] =
		head_of(XG_BE32(headers->ip.version_class_flow_be) >> 20 & 0xff, ip_len);
	matched->addresses[at] = xg_from_flow_addresses(
		xg_flow_addresses(packet.source_be, headers->ip.destination_be[3]));
	matched->ports[at] = packet.source_port_be | (__u64)pattern->service->port_be << 16;
	xg_forward_key(&packet, pattern->slot, key);
	return true;
}

/* Returns the struct xg_packet that the parser would produce for a matched IPv4 frame. */
static inline struct xg_packet matched_packet(const struct xg_header_words *matched, uint32_t at,
					      const struct xg_frame *frame)
{
	const struct ipv4_tcp_headers *headers = (const void *)frame->data;
	const __u64 addresses = matched->addresses[at], ports = matched->ports[at];
	struct xg_packet packet = {
		.source_be = { 0, 0, XG_BE32(0xffff), (__u32)addresses },
		.destination_be = { 0, 0, XG_BE32(0xffff), addresses >> 32 },
		.fragment_id = headers->ip.id_be,
		.source_port_be = (__u16)ports,
		.destination_port_be = (__u16)(ports >> 16),
		.l3_offset = XG_ETH_LEN,
		.l4_offset = XG_ETH_LEN + XG_IPV4_LEN,
		.ip_len = (__u16)head_ip_len(matched->heads[at]),
		.family = 4,
		.protocol = headers->ip.protocol,
		.tos = (__u8)head_tos(matched->heads[at]),
	};

	if (packet.protocol == XG_PROTO_TCP) {
		packet.seq = XG_BE32(headers->tcp.seq_be);
		packet.ack = XG_BE32(headers->tcp.ack_be);
		packet.tcp_flags = headers->tcp.flags;
	}
	return packet;
}

#endif
