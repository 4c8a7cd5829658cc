/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Counts the TCP resets that this kernel sends from a service's address and port.
 *
 * The programs attach to tracepoints that fire only for a reset or a dropped packet, so other
 * packets cost nothing extra.
 *
 * Kernel structures are read with BPF_CORE_READ, because direct access would slow down loading: for
 * each pointer that a program dereferences directly, the verifier of Linux 6.18 searches all of the
 * kernel's types.
 */
#include <linux/bpf.h>
#include <bpf/bpf_core_read.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "bpf/lib/kernel_types.h"
#include "bpf/lib/maps.h"
#include "bpf/lib/stray_maps.h"

#define LOOPBACK 1	/* The index of the loopback device in every network namespace. */
#define TCP_HEADER_BYTES 20
#define FLAGS_AT 13
#define URGENT_AT 18
#define IPV4_PROTOCOL_AT 9
#define IPV4_DESTINATION_AT 16
#define IPV6_PROTOCOL_AT 6
#define IPV6_DESTINATION_AT 24

/* These CO-RE types add to those in lib/kernel_types.h. */
struct net_device {
	possible_net_t nd_net;
} __attribute__((preserve_access_index));

struct sk_buff {
	/* The receiving device. It is NULL once a socket, even a listener, has the segment. */
	struct net_device *dev;
	int skb_iif;		/* The index of the receiving device. */
	unsigned char *head;
	__u16 network_header;
	__u16 transport_header;
} __attribute__((preserve_access_index));

enum skb_drop_reason {
	SKB_DROP_REASON_NO_SOCKET = 3,
};

struct endpoint {
	__u32 address_be[4];
	__u16 port_be;
	__u16 urgent_be;	/* The urgent pointer of the segment that caused the reset. */
	__u32 is_refusal;	/* That segment is a SYN, and has found no socket. */
};

/* Counts one reset for the service at `vip`. `by_agent` means that the agent triggered the
 * reset. */
static __always_inline void count_reset(const struct net *net, const struct endpoint *vip,
					int by_agent)
{
	struct xg_config *cfg = the_config();
	struct xg_outcomes *counts;
	struct xg_service *service;
	__u32 slot;

	if (!cfg || !net || BPF_CORE_READ(net, net_cookie) != cfg->netns_cookie)
		return;
	service = service_at(vip->address_be, vip->port_be, XG_PROTO_TCP);
	if (!service)
		return;
	slot = service->slot;
	counts = bpf_map_lookup_elem(&outcomes, &slot);
	if (counts)
		__sync_fetch_and_add(by_agent ? &counts->agent_resets : &counts->resets, 1);
	if (vip->is_refusal)
		record_refusal(slot);
}

static __always_inline int is_from_here(const struct sk_buff *skb)
{
	return BPF_CORE_READ(skb, skb_iif) == LOOPBACK;
}

/* Returns whether the agent injected the segment for a client whose session no host has. */
static __always_inline int is_from_agent(const struct endpoint *vip)
{
	return vip->urgent_be == bpf_htons(XG_URGENT_OF_AGENT);
}

/* Counts the reset for a segment without a socket. A segment from this host itself, such as a
 * health check, is ignored. */
static __always_inline void count_socketless_reset(const struct sk_buff *skb,
						   struct endpoint *vip, int flags)
{
	const struct net_device *dev = BPF_CORE_READ(skb, dev);

	vip->is_refusal = (flags & (XG_TCP_SYN | XG_TCP_ACK)) == XG_TCP_SYN;
	if (dev && !is_from_here(skb))
		count_reset(BPF_CORE_READ(dev, nd_net.net), vip, is_from_agent(vip));
}

/* Reads the destination of a received segment into `vip`. Returns its TCP flags, or -1. */
static __always_inline int destination_of(const struct sk_buff *skb, struct endpoint *vip)
{
	const unsigned char *ip = skb->head + skb->network_header;
	__u8 version, tcp[TCP_HEADER_BYTES];

	if (bpf_probe_read_kernel(&version, sizeof(version), ip) ||
	    bpf_probe_read_kernel(tcp, sizeof(tcp), skb->head + skb->transport_header))
		return -1;
	vip->port_be = *(__u16 *)(tcp + 2);
	vip->urgent_be = *(__u16 *)(tcp + URGENT_AT);
	vip->address_be[2] = bpf_htonl(0xffff);
	if (version >> 4 == 4 ? bpf_probe_read_kernel(&vip->address_be[3], 4,
						      ip + IPV4_DESTINATION_AT) :
				bpf_probe_read_kernel(vip->address_be, 16,
						      ip + IPV6_DESTINATION_AT))
		return -1;
	return tcp[FLAGS_AT];
}

/* Reads the local address and port of a full socket. The port comes from inet_sport, which stays
 * valid after a closing socket has released its port. */
static __always_inline void local_endpoint(const struct sock *sk, struct endpoint *vip)
{
	vip->port_be = BPF_CORE_READ((const struct inet_sock *)sk, inet_sport);
	local_address_of(&sk->__sk_common, vip->address_be);
}

/* The tracepoint's arguments are the socket and the segment that caused the reset. Either may be
 * NULL. */
SEC("tp_btf/tcp_send_reset")
int xg_sent_reset(__u64 *ctx)
{
	const struct sock *sk = (void *)ctx[0];
	const struct sk_buff *skb = (void *)ctx[1];
	struct endpoint vip = {};
	int flags = 0;

	if (!skb) {
		if (!sk)
			return 0;
		local_endpoint(sk, &vip);
	} else if ((flags = destination_of(skb, &vip)) < 0) {
		return 0;
	}
	if (sk)
		count_reset(BPF_CORE_READ(sk, __sk_common.skc_net.net), &vip, is_from_agent(&vip));
	else
		count_socketless_reset(skb, &vip, flags);
	return 0;
}

/* Returns whether the packet is TCP. The drop reason alone does not show that, because a UDP
 * datagram without a socket is dropped for the same reason. */
static __always_inline int is_tcp(const struct sk_buff *skb)
{
	const unsigned char *ip = skb->head + skb->network_header;
	__u8 version, protocol;

	return !bpf_probe_read_kernel(&version, sizeof(version), ip) &&
	       !bpf_probe_read_kernel(&protocol, sizeof(protocol),
				      ip + (version >> 4 == 4 ? IPV4_PROTOCOL_AT :
								IPV6_PROTOCOL_AT)) &&
	       protocol == PROTO_TCP;
}

/* Counts the resets for segments without a socket on kernels before Linux 6.10, where
 * tcp_send_reset does not fire for them. The kernel drops such a segment after it has sent the
 * reset, so the drop is counted instead. The tracepoint's arguments are (skb, location, reason). */
SEC("tp_btf/kfree_skb")
int xg_answered_by_reset(__u64 *ctx)
{
	const struct sk_buff *skb = (void *)ctx[0];
	struct endpoint vip = {};
	int flags;

	if (ctx[2] != bpf_core_enum_value(enum skb_drop_reason, SKB_DROP_REASON_NO_SOCKET) ||
	    !is_tcp(skb))
		return 0;
	flags = destination_of(skb, &vip);
	if (flags >= 0 && !(flags & XG_TCP_RST))
		count_socketless_reset(skb, &vip, flags);
	return 0;
}

char LICENSE[] SEC("license") = "Dual BSD/GPL";
