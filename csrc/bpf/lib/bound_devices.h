/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Records which services have sockets that are bound to a device (SO_BINDTODEVICE, or a VRF).
 *
 * A lookup from XDP finds a bound socket only if the program runs on that very device
 * (bpf_xdp_skc_lookup_tcp() in net/core/filter.c, and inet_match()). But the program runs below a
 * VLAN, a macvlan or a VRF, and on the ports of a bond. Such a socket is hidden from it.
 *
 * The sockops program and the socket iterator see every connection, so they write this map.
 */
#ifndef XG_BPF_BOUND_DEVICES_H
#define XG_BPF_BOUND_DEVICES_H

#include "bpf/lib/maps.h"

#define SEVERAL_DEVICES 0xffffffffu

/* Maps a service's slot to the index of its sockets' device, SEVERAL_DEVICES, or 0 for none. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, XG_SERVICES);
	__type(key, __u32);
	__type(value, __u32);
} bound_devices SEC(".maps");

static __always_inline void record_bound_device(__u32 slot, __u32 ifindex)
{
	__u32 *device = ifindex ? bpf_map_lookup_elem(&bound_devices, &slot) : NULL;

	if (device && *device != ifindex && *device != SEVERAL_DEVICES)
		*device = *device ? SEVERAL_DEVICES : ifindex;
}

/* Returns whether a lookup on the device `ifindex` may miss a socket of the service. */
static __always_inline int has_hidden_sockets(__u32 slot, __u32 ifindex)
{
	__u32 *device = bpf_map_lookup_elem(&bound_devices, &slot);

	return device && *device && *device != ifindex;
}

#endif
