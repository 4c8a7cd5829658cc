/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Records where each first fragment went, so that the later fragments, which have no ports, can
 * follow it.
 *
 * Only the XDP program has this cache. A fragment for the AF_XDP loop therefore carries a note with
 * its destination (packet/loop_note.h). The cache is bounded by the map's size and a timeout.
 *
 * A later fragment without a cache entry is passed to the stack, which cannot reply without the
 * first fragment. Such a fragment is dropped instead if it came through the tunnel.
 */
#ifndef XG_BPF_FRAGMENTS_H
#define XG_BPF_FRAGMENTS_H

#include "bpf/lib/session_maps.h"

#define XG_FRAGMENTS 4096	/* The most fragmented packets that the cache holds. */
/* The lifetime of a cache entry, within which all later fragments must arrive. That is ample,
 * because a sender transmits a packet's fragments back to back. It is also short enough for the
 * entry to expire before an IPv4 identification is reused. */
#define FRAGMENTS_NS 2000000000ull
/* A flag in the `mark` argument of store_first_fragment(): the AF_XDP loop sends the fragment. */
#define FRAGMENT_BY_LOOP 0x100u

struct fragment_key {
	__u32 source_be[4];
	__u32 destination_be[4];
	__u32 id;
	/* The IP protocol for IPv4 (RFC 791). It is 0 for IPv6, where it does not identify a
	 * fragment (RFC 8200 4.5). */
	__u32 protocol;
};

struct first_fragment {
	__u64 at_ns;
	/* The template that the first fragment was sent with, or XG_NO_TEMPLATE if the fragment was
	 * passed to the stack. */
	__u16 template_index;
	__u16 source_port_be;	/* Gives the later fragments the same outer source port. */
	__u16 destination_port_be;
	__u8 mark;
	/* The first fragment went to the AF_XDP loop, so the later ones do too. */
	__u8 by_loop;
};

struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, XG_FRAGMENTS);
	__type(key, struct fragment_key);
	__type(value, struct first_fragment);
} fragments SEC(".maps");

static __always_inline int is_vip(const struct xg_packet *packet)
{
	return service_at(packet->destination_be, 0, 0) != NULL;
}

static __always_inline void fragment_key_of(const struct xg_packet *packet,
					    struct fragment_key *key)
{
	__builtin_memcpy(key->source_be, packet->source_be, 16);
	__builtin_memcpy(key->destination_be, packet->destination_be, 16);
	key->id = packet->fragment_id;
	key->protocol = packet->family == 4 ? packet->protocol : 0;
}

/* Stores the cache entry. The function is global so that the verifier checks it once. */
__noinline int store_first_fragment(const struct xg_packet *packet, __u32 index, __u32 mark)
{
	struct fragment_key key = {};
	struct first_fragment first = {};

	if (!packet)
		return 0;
	fragment_key_of(packet, &key);
	first.at_ns = monotonic_ns();
	first.template_index = (__u16)index;
	first.source_port_be = packet->source_port_be;
	first.destination_port_be = packet->destination_port_be;
	first.mark = (__u8)mark;
	first.by_loop = (mark & FRAGMENT_BY_LOOP) != 0;
	return (int)bpf_map_update_elem(&fragments, &key, &first, BPF_ANY);
}

/* Records that a first fragment was sent with template `index`, or passed (XG_NO_TEMPLATE). */
static __always_inline void remember_fragment(const struct xg_packet *packet, __u32 index,
					      __u32 mark)
{
	if (packet->fragment == XG_FRAGMENT_FIRST && is_vip(packet))
		store_first_fragment(packet, index, mark);
}

/* Returns the cache entry for the packet that a later fragment belongs to, or NULL. */
static __always_inline struct first_fragment *first_fragment_of(const struct xg_packet *packet)
{
	struct fragment_key key = {};
	struct first_fragment *first;

	fragment_key_of(packet, &key);
	first = bpf_map_lookup_elem(&fragments, &key);
	/* The age may be negative, because another CPU may write the entry after the clock is read.
	 * So the comparison is signed. */
	if (first && (__s64)(monotonic_ns() - first->at_ns) < (__s64)FRAGMENTS_NS)
		return first;
	return NULL;
}

#endif
