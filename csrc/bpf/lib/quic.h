/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Finds the owner of a QUIC packet by its connection id, and the header template for that host.
 */
#ifndef XG_BPF_QUIC_H
#define XG_BPF_QUIC_H

#include "packet/quic_lb.h"
#include "bpf/lib/session_maps.h"

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, XG_QUIC_LAYOUTS);
	__type(key, __u32);
	__type(value, struct xg_quic_lb);
} quic_lb SEC(".maps");

#define ID_NO_OWNER (-1)
#define ID_IS_LOCAL (-2)
/* A flag added to a host id or template index if the client may have chosen the connection id. */
#define ID_BY_CLIENT 0x10000

/* Returns the host id in the connection id of the datagram at `offset`, or XG_QUIC_NO_HOST. The
 * function is global so that the verifier checks it once. */
__noinline int xg_quic_owner_at(struct xdp_md *ctx, __u32 offset, __u32 len)
{
	__u64 text[XG_QUIC_ID_WORDS] = {};
	__u8 head[8] = {};
	struct xg_quic_lb *layout;
	struct xg_quic_id id;
	__u32 index, id_len;
	__u8 first;
	int host;

	if (bpf_xdp_load_bytes(ctx, offset, head, XG_QUIC_HEAD))
		return XG_QUIC_NO_HOST;
	id = xg_quic_find_id(head, len, 0);
	id_len = XG_MASKED(id.len, 0x1f);
	if (id_len < XG_QUIC_ID_MIN || id_len > XG_QUIC_ID_MAX ||
	    bpf_xdp_load_bytes(ctx, offset + id.offset, text, id_len))
		return XG_QUIC_NO_HOST;
	first = xg_quic_split_first(text);
	index = first >> 5;
	layout = bpf_map_lookup_elem(&quic_lb, &index);
	host = layout ? xg_quic_host(layout, first, text, id) : XG_QUIC_NO_HOST;
	return host >= 0 && id.by_client ? host + ID_BY_CLIENT : host;
}

/* Returns the template index for the host in a datagram's connection id, if that host is an active
 * peer. Otherwise it returns ID_IS_LOCAL or ID_NO_OWNER. The UDP header is at `offset`, and
 * `transport_len` is the number of bytes from there to the end of the IP packet. */
__noinline int xg_template_by_id(struct xdp_md *ctx, __u32 offset, __u32 transport_len)
{
	struct xg_config *cfg = the_config();
	struct xg_owner_state *slot, state;
	struct xg_udp udp;
	int named;

	if (!cfg || bpf_xdp_load_bytes(ctx, offset, &udp, sizeof(udp)))
		return ID_NO_OWNER;
	named = xg_quic_owner_at(ctx, offset + XG_UDP_LEN,
				 xg_quic_payload_len(transport_len, XG_BE16(udp.len_be)));
	if (named == cfg->host)
		return ID_IS_LOCAL;
	if (named < 0 || (__u16)named == cfg->host)
		return ID_NO_OWNER;
	slot = owner_state((__u16)named);
	if (!slot)
		return ID_NO_OWNER;
	state = load_owner(slot);
	if (!(state.flags & XG_OWNER_ACTIVE) || state.template_index == XG_NO_TEMPLATE)
		return ID_NO_OWNER;
	return state.template_index + (named & ID_BY_CLIENT);
}

/* Returns whether the packet's connection id overrides the session table. */
static __always_inline int is_routed_by_id(int by_id, enum xg_decision decision,
					   __u16 template_index)
{
	if (by_id < 0 || (decision == XG_DECIDE_STRAY && (__u16)by_id == template_index))
		return 0;
	return !(by_id & ID_BY_CLIENT) ||
	       (decision != XG_DECIDE_STRAY && decision != XG_DECIDE_OWN_UNCHECKED);
}

#endif
