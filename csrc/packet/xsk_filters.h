/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Defines the maps' structs of the XDP programs that select the frames for an AF_XDP socket.
 *
 * Processes with different versions of the library may share a program, so these layouts are fixed.
 */
#ifndef XG_XSK_FILTERS_H
#define XG_XSK_FILTERS_H

#include <linux/types.h>

/* ---- bpf/xsk_filter.bpf.c ---- */

#define XG_BITMAP_BYTES (65536 / 8)
/* With this flag, the ports also match the session that an ICMP error quotes. */
#define XG_FILTER_ICMP_ERRORS 0x80000000u

struct xg_frame_filter {
	__u32 ifindex;	/* An index has 31 bits, which leaves one for XG_FILTER_ICMP_ERRORS. */
	__u8 udp[XG_BITMAP_BYTES];
	__u8 tcp[XG_BITMAP_BYTES];
	__u8 ether_types[XG_BITMAP_BYTES];
	/* A digest of `addresses`, or 0 if the ports match for any address. Another process
	 * compares it before it shares this filter. */
	__u32 addresses_digest;
};

/* A key selects a prefix for all ports of the bitmaps, or an address for one protocol and port. */
struct xg_frame_filter_key {
	__u32 prefix_len;
	__u8 family;
	__u8 protocol;	/* This field and the port are 0 in the key of a prefix. */
	__u16 port;
	__u32 address_be[4];
};

/* ---- bpf/xsk_udp.bpf.c ---- */

struct xg_udp_filter {
	__u32 ifindex;
	__u16 frame_max;	/* The longest frame that fits into the MTU and into one buffer. */
	__u8 mac[6];
};

/* A key with a port is a destination that the process on this queue serves. A key without a port
 * is a source whose datagrams are left to the stack. */
struct xg_udp_filter_key {
	__u32 prefix_len;
	__u16 queue;
	__u16 port;
	__u32 family;
	__u32 address_be[4];
};

#endif
