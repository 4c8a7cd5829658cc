/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Declares the map of AF_XDP sockets for the library's XDP programs.
 */
#ifndef XG_BPF_SOCKET_MAP_H
#define XG_BPF_SOCKET_MAP_H

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#define QUEUES 1024	/* This is more than any NIC has. Each entry takes 8 bytes. */

struct {
	__uint(type, BPF_MAP_TYPE_XSKMAP);
	__uint(max_entries, QUEUES);
	__type(key, __u32);
	__type(value, __u32);
} xsks SEC(".maps");

#endif
