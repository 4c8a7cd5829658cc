/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Checks that a frame has the outer headers of a template, for HeaderTemplate.strip().
 *
 * The template is applied to the inner packet again, and the two sets of headers are compared.
 */
#ifndef XG_TEMPLATE_MATCH_H
#define XG_TEMPLATE_MATCH_H

#include <stdbool.h>
#include <stddef.h>
#include <string.h>

#include "packet/header_template.h"

static inline bool xg_template_is_ipv6(const struct xg_template *tmpl)
{
	return tmpl->flags & XG_TEMPLATE_IPV6;
}

/* Returns the mark in a frame's outer headers, or 0 if the template's format has none. */
static inline __u8 xg_mark_in(const struct xg_template *tmpl, const __u8 *frame)
{
	const __u8 *end = frame + tmpl->len;

	if (tmpl->encapsulation == XG_GUE)
		return ((const struct xg_gue *)(end - XG_GUE_LEN))->mark;
	if (tmpl->encapsulation == XG_GENEVE)
		return ((const struct xg_geneve *)(end - XG_ETH_LEN - XG_GENEVE_LEN))->mark;
	return 0;
}

/* Copies the fields that routers may change. A UDP checksum of 0 is valid too (RFC 768). */
static inline void xg_copy_mutable4(struct xg_ipv4 *to, const struct xg_ipv4 *from, bool has_udp)
{
	to->tos = from->tos;
	to->ttl = from->ttl;
	to->check_be = from->check_be;
	if (has_udp && !((const struct xg_udp *)(from + 1))->check_be)
		((struct xg_udp *)(to + 1))->check_be = 0;
}

/* Copies the hop limit, and the bits before the flow label, which hold the traffic class. */
static inline void xg_copy_mutable6(struct xg_ipv6 *to, const struct xg_ipv6 *from)
{
	const __u32 label_be = XG_BE32(0xfffff);

	to->version_class_flow_be =
		(to->version_class_flow_be & label_be) | (from->version_class_flow_be & ~label_be);
	to->hop_limit = from->hop_limit;
}

/* Writes the headers for the packet that follows a frame's outer headers. Returns whether the
 * template can carry that packet. */
static inline bool xg_template_reapply(__u8 *dst, const struct xg_template *tmpl, const __u8 *frame,
				       const __u8 *end)
{
	const __u8 *l3 = frame + tmpl->len;
	const __u16 ethertype = *l3 >> 4 == 6 ? XG_ETHERTYPE_IPV6 : XG_ETHERTYPE_IPV4;
	struct xg_packet packet = { .l3_offset = 0 };

	return xg_parse_ip(l3, end, ethertype, &packet) == XG_PARSE_OK &&
	       xg_outer_ip_len(tmpl, &packet) <= tmpl->mtu &&
	       xg_template_apply(dst, dst + XG_TEMPLATE_BYTES, tmpl, &packet,
				 xg_mark_in(tmpl, frame), xg_sum_for(tmpl, l3, end, &packet));
}

/* Returns whether the template has produced the frame, with any mark, and any changes in transit.
 * If so, the inner packet begins at byte tmpl->len. */
static inline bool xg_template_matches(const struct xg_template *tmpl, const __u8 *frame,
				       size_t len)
{
	const size_t macs_len = offsetof(struct xg_eth, ethertype_be), ip = tmpl->l2_len;
	__u8 sent[XG_TEMPLATE_BYTES];

	if (tmpl->len != XG_OUTER_BYTES(tmpl->encapsulation, xg_template_is_ipv6(tmpl), ip) ||
	    len <= tmpl->len || !xg_template_reapply(sent, tmpl, frame, frame + len))
		return false;
	if (xg_template_is_ipv6(tmpl))
		xg_copy_mutable6((void *)(sent + ip), (const void *)(frame + ip));
	else
		xg_copy_mutable4((void *)(sent + ip), (const void *)(frame + ip),
				 tmpl->encapsulation != XG_IPIP);
	return !memcmp(sent + macs_len, frame + macs_len, tmpl->len - macs_len);
}

#endif
