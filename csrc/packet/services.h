/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Maps (VIP, port, protocol) to a service's slot, in a hash table with open addressing.
 *
 * The table has one writer and many readers. BPF and user space read it while services change. The
 * writer fills a bucket, and then publishes its tag (port, protocol and `used`) with one release
 * store. A reader loads the tag once, and reads the other fields only after that load: by an
 * acquire load in user space, and by an address dependency in BPF (bpf/lib/ordering.h). So it never
 * pairs a new tag with the bucket's earlier VIP, slot or flags. A reader that has matched a service
 * just before its removal may still see the fields of the bucket's next service, for that one
 * packet.
 *
 * Each VIP also has an entry with port and protocol 0, so that a packet without ports can be
 * matched by its address alone. The table is a BPF array and not a hash map, because every packet
 * needs a lookup, and the kernel inlines array lookups.
 */
#ifndef XG_SERVICES_H
#define XG_SERVICES_H

#include <linux/types.h>

#include "packet/packet_parse.h"

#define XG_SERVICES 4096	/* The number of service slots on one host. */
/* The number of buckets in the service table. Even with an extra entry for each VIP, the table is
 * at most a quarter full, so lookups need few probes. */
#define XG_SERVICE_BUCKETS 32768
#define XG_SERVICE_PROBES 32	/* The most buckets that one lookup probes. */

/* The connection ids of this UDP service name their owner (quic_lb.h). */
#define XG_SERVICE_QUIC 0x01
/* Observe mode: a packet that would be sent or dropped is counted and passed instead. */
#define XG_SERVICE_OBSERVE 0x02
/* This UDP service has sessions: each client that it replies to counts as one. */
#define XG_SERVICE_DATAGRAMS 0x04
/* Set with XG_SERVICE_DATAGRAMS if the sessions are QUIC connections (quic_session.h). */
#define XG_SERVICE_CONNECTIONS 0x08
/* The VIP is no longer a local address. The stack drops the packets of the service's sockets, so
 * this host must neither claim them nor accept their strays. */
#define XG_SERVICE_VIP_GONE 0x10
/* Set with XG_SERVICE_DATAGRAMS if the sessions become QUIC connections once the server has replied
 * to a handshake. Unlike with XG_SERVICE_CONNECTIONS, no connection is handed off. */
#define XG_SERVICE_DETECTS_QUIC 0x20
#define XG_SERVICE_CHECK_FAILS 0x40	/* The health check of this UDP service fails. */
/* A program's forwarder takes what is passed to the stack, and selects each new connection's host.
 * So this host neither accepts a SYN from the router, nor hands it off. */
#define XG_SERVICE_HAS_FORWARDER 0x80

#define XG_SERVICE_MAY_BE_QUIC (XG_SERVICE_CONNECTIONS | XG_SERVICE_DETECTS_QUIC)

struct xg_service {
	__u32 vip_be[4];	/* IPv6, or v4-mapped */
	__u16 port_be;
	__u8 protocol;
	__u8 used;		/* 0 marks a free bucket, which ends a lookup. */
	__u16 slot;
	__u16 flags;		/* XG_SERVICE_* */
};

_Static_assert(sizeof(struct xg_service) == 24, "shared with BPF and Python");

/* The fields of struct xg_service that are stored and loaded as one word. */
union xg_service_tag {
	struct {
		__u16 port_be;
		__u8 protocol;
		__u8 used;
	};
	__u32 word;
};

_Static_assert(__builtin_offsetof(struct xg_service, used) ==
	       __builtin_offsetof(struct xg_service, port_be) + 3, "one word: the tag");

/* Loads a bucket's tag. In BPF, the caller must order its later loads. */
XG_INLINE union xg_service_tag xg_service_tag_of(const struct xg_service *bucket)
{
	const __u32 *word = (const void *)&bucket->port_be;

#ifdef __bpf__
	return (union xg_service_tag){ .word = *(const volatile __u32 *)word };
#else
	return (union xg_service_tag){ .word = __atomic_load_n(word, __ATOMIC_ACQUIRE) };
#endif
}

/* Returns the hash that selects the first bucket. The hash needs no secret key, because only the
 * operator adds entries, so no client can cause collisions. */
XG_INLINE __u32 xg_service_hash(const __u32 vip_be[4], __u16 port_be, __u8 protocol)
{
	__u64 mix = ((__u64)(vip_be[0] ^ vip_be[2]) << 32 | (vip_be[1] ^ vip_be[3])) ^
		    ((__u64)port_be << 8 | protocol);

	return (__u32)((mix * 0x9e3779b97f4a7c15ull) >> 40);
}

XG_INLINE int xg_service_is(const struct xg_service *service, union xg_service_tag tag,
			    const __u32 vip_be[4], __u16 port_be, __u8 protocol)
{
	const union xg_service_tag wanted = { .port_be = port_be, .protocol = protocol, .used = 1 };

	return tag.word == wanted.word && service->vip_be[3] == vip_be[3] &&
	       service->vip_be[2] == vip_be[2] && service->vip_be[1] == vip_be[1] &&
	       service->vip_be[0] == vip_be[0];
}

#ifndef __bpf__
#include <linux/errno.h>

/* Returns the service, or NULL. `mask` is the bucket count minus 1. That count is a power of 2. */
static inline const struct xg_service *xg_service_find(const struct xg_service *buckets, __u32 mask,
						       const __u32 vip_be[4], __u16 port_be,
						       __u8 protocol)
{
	__u32 index = xg_service_hash(vip_be, port_be, protocol);

	for (__u32 i = 0; i < XG_SERVICE_PROBES; i++, index++) {
		const struct xg_service *service = &buckets[index & mask];
		const union xg_service_tag tag = xg_service_tag_of(service);

		if (!tag.used)
			return 0;
		if (xg_service_is(service, tag, vip_be, port_be, protocol))
			return service;
	}
	return 0;
}

/* Inserts a service into a table that was initialized with zeros. Returns 0, -EEXIST if the service
 * is present, or -ENOSPC if no bucket is free within XG_SERVICE_PROBES. */
static inline int xg_service_put(struct xg_service *buckets, __u32 mask,
				 const struct xg_service *service)
{
	__u32 index = xg_service_hash(service->vip_be, service->port_be, service->protocol);

	for (__u32 i = 0; i < XG_SERVICE_PROBES; i++, index++) {
		struct xg_service *at = &buckets[index & mask];

		if (xg_service_is(at, xg_service_tag_of(at), service->vip_be, service->port_be,
				  service->protocol))
			return -EEXIST;
		if (at->used)
			continue;
		*at = *service;
		at->used = 1;
		return 0;
	}
	return -ENOSPC;
}

/* Inserts a service and the entry for its VIP. The VIP's entry is in observe mode only if all of
 * its services are. */
static inline int xg_service_put_both(struct xg_service *buckets, __u32 mask,
				      const struct xg_service *service)
{
	struct xg_service vip = { .used = 1, .flags = service->flags & XG_SERVICE_OBSERVE };
	int rc = xg_service_put(buckets, mask, service);

	if (rc)
		return rc;
	__builtin_memcpy(vip.vip_be, service->vip_be, sizeof(vip.vip_be));
	rc = xg_service_put(buckets, mask, &vip);
	if (rc != -EEXIST)
		return rc;
	((struct xg_service *)xg_service_find(buckets, mask, vip.vip_be, 0, 0))->flags &= vip.flags;
	return 0;
}

/* The port that, together with protocol 0, marks a tombstone. No lookup matches that combination. A
 * removed entry becomes a tombstone, so that lookups continue past its bucket. */
#define XG_SERVICE_TOMBSTONE_PORT 0xffff

static inline int xg_service_is_tombstone(const struct xg_service *bucket)
{
	return !bucket->protocol && bucket->port_be == XG_SERVICE_TOMBSTONE_PORT;
}

/* Stores a bucket's tag, which publishes its other fields. */
static inline void xg_service_publish(struct xg_service *bucket, __u16 port_be, __u8 protocol,
				      __u8 used)
{
	const union xg_service_tag tag = { .port_be = port_be, .protocol = protocol, .used = used };

	__atomic_store_n((__u32 *)(void *)&bucket->port_be, tag.word, __ATOMIC_RELEASE);
}

/* Adds an entry to a table that readers are using. Returns 0 or -ENOSPC. */
static inline int xg_service_add_live(struct xg_service *live, __u32 mask,
				      const struct xg_service *service)
{
	__u32 index = xg_service_hash(service->vip_be, service->port_be, service->protocol);

	for (__u32 i = 0; i < XG_SERVICE_PROBES; i++, index++) {
		struct xg_service *at = &live[index & mask];

		if (at->used && !xg_service_is_tombstone(at))
			continue;
		__builtin_memcpy(at->vip_be, service->vip_be, sizeof(at->vip_be));
		at->slot = service->slot;
		at->flags = service->flags;
		xg_service_publish(at, service->port_be, service->protocol, 1);
		return 0;
	}
	return -ENOSPC;
}

/*
 * Gives `live` the same entries as `wanted`, which has the same size. An entry that is in both
 * tables never moves, so concurrent readers always find it. Returns 0 or -ENOSPC.
 */
static inline int xg_service_sync(struct xg_service *live, const struct xg_service *wanted,
				  __u32 mask)
{
	/* A tombstone can be freed once the next bucket is free. The loop runs backwards, so that
	 * one pass frees all tombstones at the end of a probe sequence. */
	for (__u32 i = mask + 1; i--;) {
		struct xg_service *at = &live[i];
		const struct xg_service *kept;

		if (!at->used)
			continue;
		kept = xg_service_find(wanted, mask, at->vip_be, at->port_be, at->protocol);
		if (kept && kept->slot == at->slot)
			at->flags = kept->flags;
		else if (live[(i + 1) & mask].used)
			xg_service_publish(at, XG_SERVICE_TOMBSTONE_PORT, 0, 1);
		else
			xg_service_publish(at, 0, 0, 0);
	}
	for (const struct xg_service *one = wanted; one <= wanted + mask; one++) {
		if (!one->used ||
		    xg_service_find(live, mask, one->vip_be, one->port_be, one->protocol))
			continue;
		if (xg_service_add_live(live, mask, one))
			return -ENOSPC;
	}
	return 0;
}
#endif

#endif
