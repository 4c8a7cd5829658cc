/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Lists the steps of an explanation, which trace.h records for xg_explain().
 */
#ifndef XG_STEPS_H
#define XG_STEPS_H

#include "forward/forwarder.h"
#include "packet/packet_parse.h"

/*
 * The steps that a trace can contain. Each step is one possible result of one check.
 *
 * pyxdp_gossip/forward/explanation.py has a message template for each step. A message can use four
 * fields: `value` and `bound` come from struct xg_step, and Python derives `format` and `sender`.
 * In the comment on a step below, "value: its slot" means that the field `value` holds the slot.
 * "final step" marks a step that decides the verdict, so that the trace normally ends with it.
 * tests/unit/forward/test_explanation.py parses both notations.
 */
/* clang-format off */
#define XG_STEPS(X) \
	/* Validation of a tunnel packet. */ \
	X(tunnel)		/* The frame is a tunnel packet; format: the name of the
				 * encapsulation in `value`; sender: the outer source address */ \
	X(tunnel_cut)		/* The tunnel headers are truncated; final step */ \
	X(sender)		/* The sender is an active host; value: its host id */ \
	X(no_sender)		/* The sender is not an active host; final step */ \
	X(cookie)		/* The cookie matches. */ \
	X(cookie_no_room)	/* The tunnel format has no cookie field. */ \
	X(wrong_cookie)		/* The cookie does not match; final step */ \
	X(sound)		/* The tunnel headers are well formed. */ \
	X(unsound)		/* The tunnel headers are malformed; final step */ \
	X(probe_to_group)	/* A probe is addressed to the flood group; final step */ \
	/* The purpose of a tunnel packet. */ \
	X(probe)		/* The packet is a liveness probe; final step */ \
	X(probe_malformed)	/* The packet is a malformed probe; final step */ \
	X(path_probe)		/* The packet is a path probe; final step */ \
	X(question)		/* The packet is a socket query; final step */ \
	X(question_refused)	/* The packet is an invalid socket query; final step */ \
	X(flooded)		/* The packet is a flood; value: the sending host */ \
	X(relayed)		/* The packet is a relayed miss; value: the sending host */ \
	X(sent_here)		/* The packet is a forwarded stray; value: the sending host */ \
	X(handed_here)		/* The connection was handed off; value: the sending host */ \
	X(returned_here)	/* The packet was returned; value: the sending host */ \
	/* Parsing of the inner packet. */ \
	X(inner_unread)		/* The inner packet cannot be parsed; final step */ \
	X(inner_fragment)	/* The inner packet is a non-first fragment; final step */ \
	X(inner_error)		/* The inner packet is an ICMP error; value: quoted protocol */ \
	X(inner_parsed)		/* The inner packet is valid; value: protocol; bound: IP length */ \
	X(inner_no_service)	/* The inner destination is not a service; final step */ \
	/* Parsing of any other frame, and the service look-up. */ \
	X(not_ip)		/* The frame is neither IPv4 nor IPv6; final step */ \
	X(truncated)		/* The frame is truncated; final step */ \
	X(bad_header)		/* A header is invalid; final step */ \
	X(not_transport)	/* The packet is neither TCP nor UDP; final step */ \
	X(fragment)		/* The packet is a non-first fragment; final step */ \
	X(tiny_fragment)	/* A first fragment is too short for the ports; final step */ \
	X(echo)			/* The packet is an ICMP echo request; final step */ \
	X(icmp)			/* The ICMP message quotes no session; final step */ \
	X(icmp_error)		/* The packet is an ICMP error; value: the quoted IP protocol */ \
	X(parsed)		/* The packet was parsed; value: IP protocol; bound: IP length */ \
	X(no_service)		/* The destination is not a service; final step */ \
	X(service)		/* The destination is a service; value: its slot */ \
	/* The kind of packet. */ \
	X(no_flags)		/* A TCP segment has none of SYN, ACK and RST; final step */ \
	X(flooded_syn)		/* The packet is a SYN, which a flood never delivers;
				 * final step */ \
	X(syn_for_program)	/* The packet is a SYN, and all SYNs are passed; final step */ \
	X(opens)		/* The packet is a SYN. */ \
	X(segment)		/* The packet is any other TCP segment. */ \
	X(datagram)		/* The packet is a UDP datagram. */ \
	X(goes_on)		/* The datagram continues an existing QUIC connection. */ \
	/* The look-up in the session table. */ \
	X(absent)		/* The table has no entry for the session. */ \
	X(unowned)		/* The entry has XG_HOST_UNOWNED as its owner; final step */ \
	X(own)			/* This host is the owner; value: its host id */ \
	X(other)		/* Another host is the owner; value: its host id */ \
	X(other_closed)		/* A SYN reuses the addresses and ports of another host's closed
				 * session; value: that host; final step */ \
	/* The socket look-up in the local kernel. */ \
	X(kernel_not_asked)	/* No look-up was made, so the socket is assumed absent. */ \
	X(kernel_assumed)	/* The socket is assumed to exist, because the table names this host
				 * as the owner; final step */ \
	X(kernel_knows)		/* The kernel has the session; final step */ \
	X(kernel_unknown)	/* The kernel does not have the session. */ \
	/* The hand-off of a new connection. */ \
	X(wanted)		/* This host serves new connections; final step */ \
	X(refused_off)		/* The hand-off is off on this host. */ \
	X(refused_draining)	/* This host is draining. */ \
	X(refused_check)	/* The service's health check fails. */ \
	X(refused_no_vip)	/* The VIP is no longer local. */ \
	X(refused_no_listener)	/* The listener is gone. */ \
	X(refused_busy)		/* Only version 0.2.0 has this refusal. */ \
	X(exempt)		/* The client is never handed off; final step */ \
	X(no_taker)		/* No other host takes the connection; final step */ \
	X(new_quic)		/* A new QUIC connection reuses a port; final step */ \
	X(taker)		/* Another host gets the connection; value: that host */ \
	/* Loop prevention for a misdirected tunnel packet. */ \
	X(hop_before)		/* The packet was already misdirected once; final step */ \
	X(first_hop)		/* The packet is misdirected for the first time. */ \
	/* The host id that is encoded in a QUIC connection id. */ \
	X(id_other)		/* The id names another host; value: that host */ \
	X(id_here)		/* The id names this host; value: this host */ \
	X(id_no_way)		/* The named host is inactive or has no template; value: host */ \
	X(id_nobody)		/* The id names no host. */ \
	/* The choice of the header template. */ \
	X(owner_headers)	/* The owner has a template; value: template index */ \
	X(owner_no_headers)	/* The owner has no template. */ \
	X(owner_empty_headers)	/* The owner's template is empty; value: its index; final step */ \
	X(flood_headers)	/* Floods have a template; value: template index */ \
	X(flood_no_headers)	/* Floods have no template; final step */ \
	/* Encapsulation. */ \
	X(fits)			/* The packet fits; value: outer IP length; bound: MTU;
				 * final step */ \
	X(fragmented)		/* The packet is fragmented; value: outer IP length; bound: MTU;
				 * final step */ \
	X(too_big)		/* The packet is too big; value: outer IP length; bound: MTU;
				 * final step */ \
	X(no_headroom)		/* The frame lacks headroom for the outer headers; final step */ \
	X(observes)		/* The service is in observe mode, so nothing is sent;
				 * final step */ \
	/* ECN handling during decapsulation. */ \
	X(ecn_kept)		/* The inner ECN field is kept; value: the field; final step */ \
	X(ecn_changed)		/* The inner ECN field changes; value: the new field; bound: the old
				 * field; final step */ \
	X(ecn_lost)		/* The outer header has a congestion mark, but the inner packet is
				 * not ECN-capable; final step */
/* clang-format on */

#define XG_ENUM_STEP(name) XG_STEP_##name,

enum xg_step_code {
	XG_STEPS(XG_ENUM_STEP)
	XG_STEP_CODES
};

/* The longest trace has one step for each of these checks: tunnel, sender, cookie, format, purpose,
 * inner packet, service, kind, table, kernel, hop, flood template and size. */
#define XG_STEPS_MAX 13

struct xg_step {
	uint32_t code;		/* enum xg_step_code */
	uint32_t value;
	uint32_t bound;
};

struct xg_explanation {
	/* The parsed packet, valid if `has_packet` is set. For a tunnel packet, the field describes
	 * the inner packet. For an ICMP error, the ports are those of the quoted packet. */
	struct xg_packet packet;
	uint32_t sender_be[4];		/* The outer source address of a tunnel packet. */
	uint8_t has_packet;
	uint8_t is_tunnel;
	struct xg_step steps[XG_STEPS_MAX];
	uint32_t step_count;
};

#endif
