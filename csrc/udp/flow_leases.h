/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Grants the leases of packet/udp_flows.h. The caller holds the GIL, so there is one writer.
 *
 * The replies that take the stack also keep the neighbour resolved and the conntrack entry alive.
 * They show the session to an agent, whose tc program sees no frame of an AF_XDP socket
 * (__dev_direct_xmit() in net/core/dev.c).
 */
#ifndef XG_UDP_FLOW_LEASES_H
#define XG_UDP_FLOW_LEASES_H

#include <sched.h>
#include <time.h>

#include "udp/udp_frame.h"
#include "packet/quic_session.h"
#include "packet/udp_flows.h"

/* The least path MTUs that Linux accepts (net.ipv4.route.min_pmtu, and RFC 8200 section 5). */
#define XG_PATH_MTU_MIN4 552
#define XG_PATH_MTU_MIN6 1280

static inline __u64 xg_coarse_ns(void)
{
	struct timespec now;

	clock_gettime(CLOCK_MONOTONIC_COARSE, &now);
	return now.tv_sec * 1000000000ull + now.tv_nsec;
}

static inline const __u64 *xg_local(const struct xg_udp_ends *ends)
{
	return (const __u64 *)ends->local;
}

static inline __u64 xg_flow_end(const struct xg_flow *flow)
{
	return flow->send.until_ns > flow->receive.until_ns ? flow->send.until_ns :
							      flow->receive.until_ns;
}

/* Finds or adds the flow of a client, or the entry of the neighbour that has delivered its
 * datagram. Returns NULL if all entries that could hold it have a lease. */
static inline struct xg_flow *xg_flow_of(struct xg_flows *table, const struct xg_udp_ends *ends,
					 int is_neighbour, __u64 now)
{
	struct xg_flow_key key = { .ports = xg_flow_ports(ends->local_port, ends->remote_port,
							  ends->address_len) };
	struct xg_flow *home, *flow;

	memcpy(key.remote, ends->remote, sizeof(key.remote));
	if (is_neighbour)	/* No client has this address length. */
		key = (struct xg_flow_key){
			{ ends->neighbour, xg_local(ends)[0] ^ xg_local(ends)[1] },
			xg_flow_ports(ends->local_port, ends->address_len, 0),
		};
	home = xg_flow_home(table, &key);
	if ((flow = xg_find_flow(home, &key)))
		return flow;
	flow = home;
	for (int i = 1; i < XG_FLOW_PROBES; i++)
		if (xg_flow_end(&home[i]) < xg_flow_end(flow))
			flow = &home[i];
	if (xg_flow_end(flow) > now)
		return NULL;
	*flow = (struct xg_flow){ .key = key };
	return flow;
}

/* Begins the next lease where the last one ended. After a longer pause it only records the time, so
 * a single datagram, as from a forged address, occupies no entry. */
static inline void xg_renew(struct xg_lease *lease, const struct xg_udp_ends *ends, __u64 now)
{
	__u64 until = lease->until_ns + XG_LEASE_NS;

	memcpy(lease->local, ends->local, sizeof(lease->local));
	/* The XDP program must not see the new time with the old address. */
	__atomic_store_n(&lease->until_ns, until > now ? until : now, __ATOMIC_RELEASE);
}

static inline int xg_is_redirected(struct xg_flows *table, const struct xg_udp_ends *ends,
				   __u64 now)
{
	const struct xg_flow *flow = xg_flow_of(table, ends, 0, now);

	return flow && xg_is_leased(&flow->receive, xg_local(ends), now);
}

/* Records that the ordinary socket has received a datagram from the table's interface. */
static inline void xg_admit(struct xg_flows *table, const struct xg_udp_ends *ends, __u64 now)
{
	struct xg_flow *flow = xg_flow_of(table, ends, 0, now);

	if (flow && flow->receive.until_ns <= now)
		xg_renew(&flow->receive, ends, now);
}

/* Returns a flow or a neighbour's entry if it has a send lease, which may lack a header yet. */
static inline struct xg_flow *xg_leased_flow(struct xg_flows *table, const struct xg_udp_ends *ends,
					     int is_neighbour, __u64 now)
{
	struct xg_flow *flow = table ? xg_flow_of(table, ends, is_neighbour, now) : NULL;

	return flow && xg_is_leased(&flow->send, xg_local(ends), now) ? flow : NULL;
}

/* Does the same for a new datagram, which renews a lease that has ended. */
static inline struct xg_flow *xg_send_lease(struct xg_flows *table, const struct xg_udp_ends *ends,
					    int is_neighbour, __u64 now)
{
	struct xg_flow *flow = xg_flow_of(table, ends, is_neighbour, now);

	if (flow && flow->send.until_ns <= now) {
		flow->payload_max = 0;
		xg_renew(&flow->send, ends, now);
	}
	return flow && xg_is_leased(&flow->send, xg_local(ends), now) ? flow : NULL;
}

/* Returns whether a payload may be sent with a flow's header. A QUIC long header never is, because
 * an agent learns connection ids from it. */
static inline int xg_may_repeat(const struct xg_flow *flow, const __u8 *payload, size_t len)
{
	return flow && len && len <= flow->payload_max &&
	       !(len >= XG_QUIC_HEAD && (payload[0] & XG_QUIC_LONG) &&
		 xg_quic_type(payload[0], xg_quic_version(payload)) >= 0);
}

/* Requests the header of the datagram that a socket sends next. */
static inline void xg_request_header(struct xg_flows *table, const struct xg_udp_ends *ends,
				     __u32 len, __u64 socket)
{
	table->request = (struct xg_header_request){
		.key.ports = xg_flow_ports(ends->local_port, ends->remote_port, ends->address_len),
		.payload_len = len, .socket = socket,
	};
	memcpy(table->request.key.remote, ends->remote, sizeof(ends->remote));
}

/* Shows the request to the tc program, and returns the CPU for xg_collect_request(). */
static inline __u32 xg_post_request(struct xg_flows *table, struct xg_copier *copier, __u32 slot)
{
	__u32 cpu = (__u32)sched_getcpu() % XG_COPIER_CPUS;

	copier->slots[slot].request = table->request;
	copier->cpus[cpu].slot = slot + 1;
	return cpu;
}

static inline void xg_collect_request(struct xg_flows *table, struct xg_copier *copier, __u32 slot,
				      __u32 cpu)
{
	copier->cpus[cpu].slot = 0;
	copier->slots[slot].request.socket = 0;
	table->request = copier->slots[slot].request;
}

/* Gives the requested header to `flow`, which may be NULL. */
static inline void xg_keep_header(struct xg_flows *table, struct xg_flow *flow)
{
	if (flow && table->request.is_copied && table->request.payload_len > flow->payload_max) {
		memcpy(flow->header, table->request.header, sizeof(flow->header));
		flow->payload_max = table->request.payload_len;
	}
}

/* Gives the requested header to a neighbour's entry, if the kernel has sent the reply without NAT.
 * Returns the longest payload that fits into any path, or 0 otherwise. */
static inline __u32 xg_keep_return_header(struct xg_flows *table, struct xg_flow *neighbour,
					  const struct xg_udp_ends *ends)
{
	__u8 *header = table->request.header;

	if (!table->request.is_copied ||
	    memcmp(xg_addresses_in(header, ends), ends->local, ends->address_len))
		return 0;
	memcpy(neighbour->header, header, sizeof(neighbour->header));
	return (ends->address_len == 4 ? XG_PATH_MTU_MIN4 : XG_PATH_MTU_MIN6) - xg_ip_udp_len(ends);
}

/* Returns a flow to the stack, which has refused a reply. A stateful firewall that has lost the
 * flow's entry accepts replies again once it has seen a request. */
static inline void xg_end_flow(struct xg_flows *table, const struct xg_udp_ends *ends, __u64 now)
{
	struct xg_flow *flow = table ? xg_flow_of(table, ends, 0, now) : NULL;

	if (flow)
		flow->receive.until_ns = flow->send.until_ns = 0;
}

/* Ends a port's leases, so that the next socket on that port inherits none. */
static inline void xg_end_leases(struct xg_flows *table, __u16 port)
{
	for (size_t i = 0; i < sizeof(table->flows) / sizeof(*table->flows); i++)
		if ((__u16)table->flows[i].key.ports == port)
			table->flows[i].receive.until_ns = table->flows[i].send.until_ns = 0;
}

#endif
