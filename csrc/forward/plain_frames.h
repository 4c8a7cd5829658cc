/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Handles the frames that are common in a burst, in two loops that call no function.
 *
 * A frame is plain if it is a service's TCP segment with an ACK, or a UDP datagram that cannot open
 * a QUIC connection. It has at most one VLAN tag, and no IP options or extension headers. The first
 * loop reads all that the outer headers depend on, so that the second loop only writes the frame.
 *
 * This path has no rule of its own. It gives the result of handlers.h, or leaves the frame to it.
 * An explanation never takes this path, and tests/c/both_paths.h compares the two.
 *
 * Only dispatch.h includes this file.
 */
#ifndef XG_PLAIN_FRAMES_H
#define XG_PLAIN_FRAMES_H

#include "forward/handlers.h"
#include "forward/lookups.h"

#define LIKELY(condition) __builtin_expect(!!(condition), 1)
#define UNLIKELY(condition) __builtin_expect(!!(condition), 0)

#define PREFETCH_AHEAD 4	/* Parsing this many frames takes about as long as a cache miss. */

/* The first loop passes these values to the second. */
struct plain_frame {
	uint32_t hash;
	uint32_t inner_sum;
	uint16_t ip_len;
	uint8_t l3_offset;
	uint8_t family;
	uint8_t protocol;
	uint8_t tos;
	uint8_t service_flags;
	uint8_t lookup;		/* An index into `metas`. */
};

/* Fetches a frame's headers, and the place in front of them where the outer headers will be. */
XG_INLINE void prefetch_frame(const struct xg_frame *frame)
{
	__builtin_prefetch(frame->data, 1);
	__builtin_prefetch((const void *)((uintptr_t)frame->data - 1), 1);
}

XG_INLINE bool read_ipv4(const struct xg_ipv4 *ip, struct xg_packet *packet)
{
	if (UNLIKELY(ip->version_ihl != 0x45 ||
		     (ip->fragment_be & XG_BE16(XG_IPV4_MF | XG_IPV4_OFFSET))))
		return false;
	packet->protocol = ip->protocol;
	packet->tos = ip->tos;
	packet->ip_len = XG_BE16(ip->total_len_be);
	packet->source_be[2] = packet->destination_be[2] = XG_BE32(0xffff);
	packet->source_be[3] = ip->source_be;
	packet->destination_be[3] = ip->destination_be;
	return true;
}

XG_INLINE bool read_ipv6(const struct xg_ipv6 *ip, struct xg_packet *packet)
{
	const uint32_t first = XG_BE32(ip->version_class_flow_be);

	packet->protocol = ip->next_header;
	packet->tos = first >> 20;
	/* A sum that overflows is too short for the headers, and is rejected by the caller. */
	packet->ip_len = XG_IPV6_LEN + XG_BE16(ip->payload_len_be);
	memcpy(packet->source_be, ip->source_be, 16);
	memcpy(packet->destination_be, ip->destination_be, 16);
	return LIKELY(first >> 28 == 6);
}

XG_INLINE bool is_plain_datagram(const struct xg_forwarder *forwarder, const uint8_t *l4,
				 uint32_t l4_len)
{
	const struct xg_udp *udp = (const void *)l4;
	const uint8_t *quic = l4 + XG_UDP_LEN;

	return udp->destination_port_be != forwarder->tunnel_port_be &&
	       xg_has_checksum(l4, quic, XG_PROTO_UDP, l4_len) &&
	       !((quic[0] & XG_QUIC_LONG) && xg_quic_type(quic[0], xg_quic_version(quic)) >= 0);
}

/* Reads a packet of at most `room` bytes, and returns whether it is plain. */
XG_INLINE bool read_plain(const struct xg_forwarder *forwarder, const uint8_t *l3, uint32_t room,
			  const int family, struct plain_frame *plain, __u64 *key)
{
	const uint32_t l3_len = family == 4 ? XG_IPV4_LEN : XG_IPV6_LEN;
	const struct xg_tcp *tcp = (const void *)(l3 + l3_len);
	struct xg_packet packet = { .family = family, .l4_offset = l3_len };
	const struct xg_service *service;

	if (UNLIKELY(room < l3_len + XG_TCP_LEN) ||
	    !(family == 4 ? read_ipv4((const void *)l3, &packet) :
			    read_ipv6((const void *)l3, &packet)) ||
	    UNLIKELY(packet.ip_len < l3_len + XG_TCP_LEN || packet.ip_len > room))
		return false;
	if (LIKELY(packet.protocol == XG_PROTO_TCP) ?
		    UNLIKELY((tcp->flags & (XG_TCP_SYN | XG_TCP_ACK)) != XG_TCP_ACK) :
		    packet.protocol != XG_PROTO_UDP ||
			    !is_plain_datagram(forwarder, l3 + l3_len, packet.ip_len - l3_len))
		return false;
	packet.source_port_be = tcp->source_port_be;
	packet.destination_port_be = tcp->destination_port_be;
	if (family == 4)
		plain->inner_sum = xg_transport_sum4(packet.source_be[3], packet.destination_be[3],
						     packet.protocol, packet.ip_len - l3_len);
	else
		plain->inner_sum = xg_transport_sum6((const void *)l3);
	plain->hash = xg_flow_hash(&packet);
	plain->ip_len = packet.ip_len;
	plain->family = family;
	plain->protocol = packet.protocol;
	plain->tos = packet.tos;
	service = xg_forward_service_of(forwarder, &packet);
	if (UNLIKELY(!service || (service->flags & (XG_SERVICE_QUIC | XG_SERVICE_OBSERVE))))
		return false;
	plain->service_flags = service->flags;
	xg_forward_key(&packet, service->slot, key);
	return true;
}

/* Reads the plain frames, adds their lookups, and returns their bitmap. It gives up once most
 * frames are not plain, so that such a burst does not pay for the failed attempts. */
static __attribute__((noinline)) uint64_t
read_plain_frames(const struct xg_forwarder *restrict forwarder, const struct xg_frame *frame,
		  uint32_t count, struct plain_frame *restrict plain,
		  struct lookups *restrict lookups)
{
	uint32_t count4 = 0, count6 = 0, others = 0;
	uint64_t found = count ? ~0ull >> (XG_BURST - count) : 0;

	for (; count; count--, frame++, plain++) {
		const uint8_t *l3 = frame->data + XG_ETH_LEN;
		uint32_t room = frame->len - XG_ETH_LEN;
		uint16_t type_be = 0;

		if (count > PREFETCH_AHEAD) {
			prefetch_frame(frame + PREFETCH_AHEAD);
			/* Over IPv6, the TCP flags are in a second cache line. */
			__builtin_prefetch((void *)((uintptr_t)frame[PREFETCH_AHEAD].data + 64));
		}
		if (LIKELY(frame->len >= XG_ETH_LEN + XG_VLAN_LEN))
			type_be = ((const struct xg_eth *)frame->data)->ethertype_be;
		plain->l3_offset = XG_ETH_LEN;
		if (UNLIKELY(type_be == XG_BE16(XG_ETHERTYPE_VLAN))) {
			type_be = ((const struct xg_vlan *)l3)->ethertype_be;
			l3 += XG_VLAN_LEN, room -= XG_VLAN_LEN, plain->l3_offset += XG_VLAN_LEN;
		}
		if (LIKELY(type_be == XG_BE16(XG_ETHERTYPE_IPV4)) &&
		    read_plain(forwarder, l3, room, 4, plain, &lookups->keys4[count4])) {
			plain->lookup = count4++;
		} else if (LIKELY(type_be == XG_BE16(XG_ETHERTYPE_IPV6)) &&
			   read_plain(forwarder, l3, room, 6, plain, lookups->keys6[count6])) {
			plain->lookup = XG_BURST + count6++;
		} else {
			const uint64_t bit = 1ull << (count4 + count6 + others);

			if (others++ > 2 * (count4 + count6)) {
				found &= bit - 1;
				break;
			}
			found &= ~bit;
		}
	}
	lookups->count4 = count4, lookups->count6 = count6;
	return found;
}

/* Encapsulates a frame with the template at `index`. Returns `verdict`, or XG_NO_VERDICT. */
XG_INLINE enum xg_verdict encapsulate_plain(const struct xg_forwarder *forwarder,
					    struct xg_frame *frame, const struct plain_frame *plain,
					    uint32_t index, uint8_t mark, enum xg_verdict verdict)
{
	const struct xg_packet packet = {
		.ip_len = plain->ip_len, .tos = plain->tos, .family = plain->family,
	};
	uint8_t *l3 = frame->data + plain->l3_offset;
	const struct xg_template *tmpl;
	uint32_t written;

	if (UNLIKELY(index >= forwarder->template_count || frame->headroom < XG_TEMPLATE_BYTES))
		return XG_NO_VERDICT;
	tmpl = &forwarder->templates[index];
	if (UNLIKELY(xg_outer_ip_len(tmpl, &packet) > tmpl->mtu))
		return XG_NO_VERDICT;
	written = xg_template_prepend(l3, tmpl, &packet, plain->hash, mark,
				      tmpl->flags & XG_TEMPLATE_SUM ? plain->inner_sum : XG_NO_SUM);
	if (UNLIKELY(!written))
		return XG_NO_VERDICT;
	frame->data = l3 - written;
	frame->len += written - plain->l3_offset;
	frame->state.outer_len = (uint16_t)written;
	frame->state.family = packet.family;
	frame->state.mark = mark;
	return verdict;
}

/* Returns the verdict of handle_service_packet(), or XG_NO_VERDICT if the frame needs more. */
XG_INLINE enum xg_verdict handle_plain(const struct xg_forwarder *forwarder, struct xg_frame *frame,
				       const struct plain_frame *plain, __u64 meta)
{
	const struct xg_packet packet = { .protocol = plain->protocol, .tcp_flags = XG_TCP_ACK };
	const enum xg_decision decision = xg_decide(&packet, meta, forwarder->host);
	uint16_t index;

	if (decision == XG_DECIDE_NEW_UDP && (plain->service_flags & XG_SERVICE_CONNECTIONS))
		return XG_NO_VERDICT;
	if (UNLIKELY(xg_is_settled(decision)))
		return xg_table_verdict(decision);
	if (UNLIKELY(xg_forward_kernel_has_session(forwarder, meta)))
		return xg_local_verdict(decision);
	if (LIKELY(decision == XG_DECIDE_STRAY)) {
		index = xg_forward_index(forwarder, xg_meta_owner(meta));
		return encapsulate_plain(forwarder, frame, plain, index, forwarder->stray_mark,
					 XG_COUNT_stray_forwarded);
	}
	if (!xg_forward_can_flood(forwarder))
		return XG_COUNT_miss_no_flood;
	if (xg_flood_load(&forwarder->flood->copies))
		return XG_NO_VERDICT;
	return encapsulate_plain(forwarder, frame, plain, xg_flood_load(&forwarder->flood->group),
				 XG_MARK_FLOOD, XG_COUNT_miss_flooded);
}

/* Handles and counts the frames in the bitmap `chosen`. Returns those that need the handlers. */
static __attribute__((noinline)) uint64_t
handle_plain_frames(const struct xg_forwarder *restrict forwarder, struct xg_frame *frame,
		    uint64_t chosen, const struct plain_frame *restrict first, const __u64 *metas)
{
	uint64_t left = 0;

	for (const struct plain_frame *plain = first; chosen; chosen >>= 1, frame++, plain++) {
		enum xg_verdict verdict;

		if (UNLIKELY(!(chosen & 1)))
			continue;
		verdict = handle_plain(forwarder, frame, plain, metas[plain->lookup]);
		if (UNLIKELY(verdict == XG_NO_VERDICT)) {
			left |= 1ull << (plain - first);
			continue;
		}
		frame->result = (struct xg_result){ .verdict = verdict };
		xg_forward_count(forwarder, verdict);
	}
	return left;
}

#endif
