/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Looks up sessions that a local NAT rule sends to a proxy elsewhere, such as a container with a
 * published port.
 *
 * These sessions have no socket in this network namespace, but they have a conntrack entry, which
 * two kfuncs of nf_conntrack look up and release. If they are unavailable, each lookup's result is
 * NULL (packet/kfunc_calls.h), and the verifier removes the code behind it.
 *
 * A connection that no rule matches may need the lookup too. If its replies would have the same
 * addresses and ports as those of another entry, the kernel gives it another source port
 * (nf_nat_alloc_null_binding() and get_unique_tuple() in net/netfilter/nf_nat_core.c). This happens
 * if a client uses one port to reach a listener both directly and through DNAT. The socket then has
 * the new port, and only the entry has the port that is in the packets.
 */
#ifndef XG_BPF_CONNTRACK_H
#define XG_BPF_CONNTRACK_H

#include <linux/bpf.h>
#include <bpf/bpf_core_read.h>
#include <bpf/bpf_helpers.h>

#include "bpf/lib/lockdown.h"
#include "bpf/lib/maps.h"
#include "packet/decide.h"
#include "packet/kfunc_calls.h"

#define XG_STATUS_SRC_NAT (1 << 4)	/* IPS_SRC_NAT */
#define XG_STATUS_DST_NAT (1 << 5)	/* IPS_DST_NAT of linux/netfilter/nf_conntrack_common.h */
#define XG_STATUS_SEQ_ADJUST (1 << 6)	/* IPS_SEQ_ADJUST: a synproxy rewrites the numbers. */
/* IP_CT_TCP_FLAG_BE_LIBERAL: conntrack accepts any sequence number. It sets this flag when it picks
 * up a connection in mid-stream, as after `conntrack -F`, because the window scale is unknown. */
#define XG_BE_LIBERAL 0x08
#define XG_CT_ESTABLISHED 3		/* TCP_CONNTRACK_ESTABLISHED */
#define XG_CT_CLOSE_WAIT 5		/* TCP_CONNTRACK_CLOSE_WAIT */
#define XG_CT_CLOSE 8		/* TCP_CONNTRACK_CLOSE */
#define XG_ORIGINAL 0			/* IP_CT_DIR_ORIGINAL */
#define XG_REPLY 1
/* The lower bound for the window size in check_conntrack(). It allows for delayed ACKs, as
 * XG_WINDOW_MIN in socket_lookup.h does for sockets. */
#define XG_CT_WINDOW_MIN 65536u

/* These types declare only the fields that are read through CO-RE. The kernel's have many more. */
struct ip_ct_tcp_state {
	__u32 td_end;
	/* The right edge of the other side's receive window, plus 1 if that window is closed. */
	__u32 td_maxend;
	__u32 td_maxwin;	/* The largest window that this side announced. */
	__u32 td_maxack;
	__u8 flags;
} __attribute__((preserve_access_index));

struct ip_ct_tcp {
	struct ip_ct_tcp_state seen[2];
	__u8 state;
} __attribute__((preserve_access_index));

union nf_conntrack_proto {
	struct ip_ct_tcp tcp;
} __attribute__((preserve_access_index));

union nf_inet_addr {
	__u32 all[4];
} __attribute__((preserve_access_index));

struct nf_conntrack_man {
	union nf_inet_addr u3;
} __attribute__((preserve_access_index));

struct nf_conntrack_tuple {
	struct nf_conntrack_man src;
} __attribute__((preserve_access_index));

struct nf_conntrack_tuple_hash {
	struct nf_conntrack_tuple tuple;
} __attribute__((preserve_access_index));

struct nf_conn {
	struct nf_conntrack_tuple_hash tuplehash[2];
	unsigned long status;
	union nf_conntrack_proto proto;
} __attribute__((preserve_access_index));

#define XG_GONE_BACKENDS 4096

/* The addresses to which NAT rules have sent connections, and which no longer exist. The agent
 * writes them. An IPv4 address is followed by zeros, as in a conntrack tuple. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, XG_GONE_BACKENDS);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __u32[4]);
	__type(value, __u8);
} gone_backends SEC(".maps");

/* The first 12 bytes of struct bpf_ct_opts, which every kernel version has. */
struct bpf_ct_opts___12 {
	__s32 netns_id;
	__s32 error;
	__u8 l4proto;
	__u8 dir;
	__u8 reserved[2];
};

XG_KFUNC(struct nf_conn *, bpf_xdp_ct_lookup, struct xdp_md *ctx, struct bpf_sock_tuple *tuple,
	 __u32 tuple_len, struct bpf_ct_opts___12 *opts, __u32 opts_len);
XG_KFUNC(void, bpf_ct_release, struct nf_conn *ct);

/* Returns the state of a segment, given its conntrack entry. As in check_established(), the
 * segment's acknowledgement number must lie within the data that the proxy has recently sent. */
static __always_inline enum xg_sock_state check_conntrack(const struct nf_conn *ct,
							  const struct xg_packet *packet)
{
	__u8 state = ct->proto.tcp.state, flags = ct->proto.tcp.seen[XG_REPLY].flags;
	__u32 sent = ct->proto.tcp.seen[XG_REPLY].td_end;
	/* The client's largest window, which limits how far the data that the proxy has sent can be
	 * ahead of the client's acknowledgement. */
	__u32 window = ct->proto.tcp.seen[XG_ORIGINAL].td_maxwin;
	int is_open = state >= XG_CT_ESTABLISHED && state <= XG_CT_CLOSE_WAIT;
	int is_nat = ct->status & (XG_STATUS_DST_NAT | XG_STATUS_SRC_NAT);
	enum xg_sock_state open_state =
		ct->status & XG_STATUS_DST_NAT ? XG_SOCK_NAT : XG_SOCK_REWRITTEN;

	/* Behind a synproxy, the client's numbers match neither the socket's nor conntrack's. */
	if ((ct->status & XG_STATUS_SEQ_ADJUST) && is_open)
		return is_nat ? open_state : XG_SOCK_TRANSIENT;
	/* After a reset, only the record of the accepted SYN takes the late segments. */
	if (!is_nat || state >= XG_CT_CLOSE || (xg_is_syn(packet) && state != XG_CT_ESTABLISHED))
		return XG_SOCK_NONE;
	if (!(packet->tcp_flags & XG_TCP_ACK))
		return XG_SOCK_TRANSIENT;
	if (window < XG_CT_WINDOW_MIN)
		window = XG_CT_WINDOW_MIN;
	/* A closed connection's entry stays for minutes, in which the client may reuse its port. */
	if ((__s32)(packet->ack - (sent - window)) >= 0 && (__s32)(sent - packet->ack) >= 0)
		return is_open ? open_state : XG_SOCK_TRANSIENT;
	if (!(flags & XG_BE_LIBERAL))
		return XG_SOCK_OUT_OF_WINDOW;
	/* The entry's numbers may lag, so a mismatch proves nothing. */
	return is_open ? open_state : XG_SOCK_NONE;
}

/* Returns the conntrack entry for `tuple`, or NULL. The tuple has `tuple_len` bytes and the same
 * format as for a socket lookup. The caller must release the entry. */
static __always_inline struct nf_conn *find_conntrack_entry(struct xdp_md *ctx,
							    struct bpf_sock_tuple *tuple,
							    __u32 tuple_len, __u8 protocol)
{
	struct bpf_ct_opts___12 opts = { .netns_id = BPF_F_CURRENT_NETNS, .l4proto = protocol };

	return bpf_xdp_ct_lookup(ctx, tuple, tuple_len, &opts, sizeof(opts));
}

static __always_inline enum xg_sock_state
lookup_conntrack(struct xdp_md *ctx, const struct xg_packet *packet, struct bpf_sock_tuple *tuple,
		 __u32 tuple_len)
{
	struct xg_config *cfg = the_config();
	struct nf_conn *ct;
	enum xg_sock_state sock_state;

	/* Skip the lookup if conntrack is unused. Even in an empty conntrack table, a lookup would
	 * cost a CPU cache miss for each stray. */
	if (cfg && cfg->is_untracked && agent_alive(cfg))
		return XG_SOCK_NONE;
	ct = find_conntrack_entry(ctx, tuple, tuple_len, XG_PROTO_TCP);
	if (!ct)
		return XG_SOCK_NONE;
	sock_state = check_conntrack(ct, packet);
	bpf_ct_release(ct);
	return sock_state;
}

/* Returns whether a NAT rule sends the datagrams of a UDP session to a server elsewhere. */
static __always_inline int is_translated(struct xdp_md *ctx, struct bpf_sock_tuple *tuple,
					 __u32 tuple_len)
{
	struct nf_conn *ct;
	int has_nat;

	ct = find_conntrack_entry(ctx, tuple, tuple_len, XG_PROTO_UDP);
	if (!ct)
		return 0;
	has_nat = ct->status & XG_STATUS_DST_NAT;
	bpf_ct_release(ct);
	return has_nat;
}

/* Returns whether DNAT leads a TCP session to an address in `gone_backends`. */
static __always_inline int leads_to_gone_backend(struct xdp_md *ctx, struct bpf_sock_tuple *tuple,
						 __u32 tuple_len)
{
	struct nf_conn *ct = find_conntrack_entry(ctx, tuple, tuple_len, XG_PROTO_TCP);
	__u32 backend[4];
	int has_nat;

	if (!ct)
		return 0;
	has_nat = ct->status & XG_STATUS_DST_NAT;
	backend[0] = ct->tuplehash[XG_REPLY].tuple.src.u3.all[0];
	backend[1] = ct->tuplehash[XG_REPLY].tuple.src.u3.all[1];
	backend[2] = ct->tuplehash[XG_REPLY].tuple.src.u3.all[2];
	backend[3] = ct->tuplehash[XG_REPLY].tuple.src.u3.all[3];
	bpf_ct_release(ct);
	return has_nat && bpf_map_lookup_elem(&gone_backends, backend);
}

/* Returns whether the byte `seq` is beyond the proxy's receive window, or that cannot be read.
 *
 * The verifier checks a direct load from a union against the first member that covers it
 * (btf_struct_walk() in kernel/bpf/btf.c). With CONFIG_NF_CT_PROTO_DCCP, as in Debian's kernels,
 * that is struct nf_ct_dccp, which has padding at this field. So the field is copied instead. */
static __always_inline int is_beyond_window(const struct nf_conn *ct, __u32 seq)
{
	return !may_read_kernel ||
	       (__s32)(BPF_CORE_READ(ct, proto.tcp.seen[XG_ORIGINAL].td_maxend) - seq) <= 1;
}

/* Returns whether a proxy behind a NAT rule has received the byte `packet->seq`, or has no buffer
 * space for it. This is the conntrack version of has_received(). It uses conntrack's record of the
 * proxy's acknowledgements and announced window. */
static __always_inline int proxy_received(struct xdp_md *ctx, const struct xg_packet *packet,
					  struct bpf_sock_tuple *tuple, __u32 tuple_len)
{
	struct nf_conn *ct;
	int received;

	ct = find_conntrack_entry(ctx, tuple, tuple_len, XG_PROTO_TCP);
	if (!ct)
		return 0;
	received = (ct->proto.tcp.seen[XG_REPLY].flags & XG_BE_LIBERAL) ||
		   (__s32)(ct->proto.tcp.seen[XG_REPLY].td_maxack - packet->seq) > 0 ||
		   is_beyond_window(ct, packet->seq);
	bpf_ct_release(ct);
	return received;
}

#endif
