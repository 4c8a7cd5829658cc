/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Lists every data-path counter, with a sentence that describes it.
 *
 * Each frame that reaches the XDP program gets exactly one verdict from XG_VERDICTS. The XDP
 * program counts the verdict, or the AF_XDP loop or tc filter to which it left the frame. So the
 * verdict counters add up to the number of frames, except for frames still in the loop's ring.
 * XG_SIDE_COUNTERS count other events.
 *
 * The middle column is the only place that defines the XDP action for a verdict. Python reads this
 * file to name the counters, so keep one entry per line. `no_checksum` is never counted, but stored
 * counters and pickles have its name, so it must stay.
 */
#ifndef XG_STATS_H
#define XG_STATS_H

/* clang-format off */
#define XG_VERDICTS(X) \
	X(passed_not_ip, PASS, "A frame that is neither IPv4 nor IPv6, such as ARP or LLDP.") \
	X(passed_unparsed, PASS, "A packet that is truncated, malformed, or not TCP or UDP.") \
	X(passed_fragment, PASS, "A non-first fragment of a packet that stays on this host.") \
	X(fragment_unknown, PASS, "A fragment to a VIP whose first fragment was not seen.") \
	X(passed_echo, PASS, "An ICMP echo request (ping) to a VIP. Each host replies itself.") \
	X(passed_icmp, PASS, "ICMP to a VIP, other than a ping or an error about a service.") \
	X(passed_icmp_own, PASS, "An ICMP error about a session that is local or has no owner.") \
	X(passed_other_host, PASS, "A frame for another host's MAC address (switch flooding).") \
	X(passed_no_service, PASS, "A packet whose destination is not a configured service.") \
	X(passed_own, PASS, "A packet of a session that this host owns.") \
	X(passed_unowned, PASS, "A packet of a session that no host has claimed.") \
	X(passed_lost, PASS, "A packet of a failed host's session. TCP clients get a reset.") \
	X(passed_syn, PASS, "A SYN that opens a new session.") \
	X(passed_known, PASS, "A packet of a local session that is not in the session table.") \
	X(passed_stale_entry, PASS, "A packet of a local session with an outdated table entry.") \
	X(passed_udp_new, PASS, "A UDP datagram that may open a new session.") \
	X(passed_no_taker, PASS, "A new connection kept here because no other host can take it.") \
	X(passed_exempt, PASS, "A new connection kept here: its client is exempt from hand-off.") \
	X(dropped_no_flags, DROP, "A TCP segment without a SYN, ACK or RST flag.") \
	X(stray_forwarded, TX, "A packet of another host's session, forwarded to that host.") \
	X(syn_forwarded, TX, "A SYN that matches another host's session, forwarded to that host.") \
	X(quic_forwarded, TX, "A QUIC packet, forwarded to the host that has its connection id.") \
	X(handed_off, TX, "A packet of a new connection that was handed off to another host.") \
	X(udp_returned, TX, "A forwarded UDP datagram that was returned to the sending host.") \
	X(syn_returned, TX, "A forwarded SYN, sent back because this host does not accept it.") \
	X(miss_flooded, TX, "A packet sent to all hosts to find its session's owner.") \
	X(miss_over_budget_new, DROP, "The first packet of an unknown flow, over the rate limit.") \
	X(miss_over_budget_seen, DROP, "A later packet of an unknown flow, over the rate limit.") \
	X(miss_no_flood, DROP, "A packet to forward, but no other host is reachable.") \
	X(miss_waits, DROP, "A RST or rate-limited packet of a failed host's session.") \
	X(miss_relayed, TX, "A packet that another host is asked to send to all hosts.") \
	X(fragment_forwarded, TX, "A non-first fragment, sent to the same host as the first.") \
	X(fragment_over_budget, DROP, "A fragment for all hosts that exceeded the rate limit.") \
	X(dropped_tiny_fragment, DROP, "A first fragment to a VIP, too short to hold the ports.") \
	X(icmp_forwarded, TX, "An ICMP error, forwarded to the host that owns its session.") \
	X(icmp_flooded, TX, "An ICMP error about an unknown session, sent to all hosts.") \
	X(icmp_dropped, DROP, "An ICMP error for all hosts: rate-limited, or no multicast group.") \
	X(fragmented, TX, "A packet over the tunnel's MTU, sent as TCP segments or fragments.") \
	X(fragment_no_frames, DROP, "An oversized packet. AF_XDP had no buffers to fragment it.") \
	X(too_big_answered, TX, "A packet over the tunnel's MTU. Its sender got an ICMP error.") \
	X(too_big, DROP, "A packet over the tunnel's MTU. No ICMP error could be sent.") \
	X(merged_lost, DROP, "A merged packet that could not be segmented for the tunnel.") \
	X(no_checksum, DROP, "A packet without a checksum. This counter is always 0.") \
	X(no_headroom, DROP, "A packet for which the driver left no room for tunnel headers.") \
	X(overtaken, DROP, "A frame whose table entry changed while it was queued for AF_XDP.") \
	X(loop_stale, DROP, "A frame that was queued for seconds while the agent was stalled.") \
	X(loop_lost, DROP, "A frame that was redirected to an AF_XDP loop but never arrived.") \
	X(chain_refused, DROP, "A multi-buffer frame that is incomplete or has too many parts.") \
	X(delivered_stray, PASS, "A packet of a local session, forwarded here by another host.") \
	X(delivered_syn, PASS, "A SYN that another host forwarded here.") \
	X(delivered_udp, PASS, "A UDP datagram that another host forwarded here.") \
	X(delivered_flood, PASS, "A packet of a local session that was sent to all hosts.") \
	X(delivered_fragment, PASS, "A forwarded fragment whose first fragment was delivered.") \
	X(delivered_icmp, PASS, "A forwarded ICMP error about a local session.") \
	X(fragment_refused, DROP, "A forwarded fragment whose first fragment was not delivered.") \
	X(icmp_unknown, DROP, "A forwarded ICMP error about a session that is not local.") \
	X(flood_unknown, DROP, "A packet that was sent to all hosts. Its session is not local.") \
	X(flood_syn, DROP, "A SYN that was sent to all hosts. No host accepts such a SYN.") \
	X(misdirected_flooded, TX, "A packet forwarded here by mistake, then sent to all hosts.") \
	X(misdirected_dropped, DROP, "A packet forwarded here by mistake, and then dropped.") \
	X(tunnel_bad_source, PASS, "A tunnel packet whose sender is not a host of the POP.") \
	X(tunnel_bad_cookie, PASS, "A tunnel packet with a wrong authentication cookie.") \
	X(tunnel_malformed, PASS, "A tunnel packet that is malformed or has another format.") \
	X(tunnel_no_service, PASS, "A tunnel packet whose inner destination is not a service.") \
	X(tunnel_ecn_dropped, DROP, "A congestion-marked tunnel packet whose payload lacks ECN.") \
	X(probe_answered, TX, "A probe or socket query that this host answered.") \
	X(path_probed, DROP, "A probe with which another host tests the tunnel and its MTU.") \
	X(observed_stray, PASS, "A packet that would be forwarded, but observe mode is on.") \
	X(observed_miss, PASS, "A packet that would go to all hosts, but observe mode is on.") \
	X(observed_icmp, PASS, "An ICMP error that would be forwarded, but observe mode is on.") \
	X(observed_drop, PASS, "A packet that would be dropped, but observe mode is on.")

#define XG_SIDE_COUNTERS(X) \
	X(socket_events_lost, "Socket events lost to a full ring buffer. Sockets are rescanned.") \
	X(packet_events_lost, "Packet events that were lost because a ring buffer was full.") \
	X(socket_events, "Service sockets that opened or closed on this host.") \
	X(handed_over, "Frames that the XDP program redirected to an AF_XDP loop.") \
	X(loop_behind, "Frames that XDP sent itself because the AF_XDP loop was stopped or busy.") \
	X(flood_copies, "Unicast packets sent to hosts that multicast does not reach.") \
	X(segmented, "Merged packets that were segmented for the tunnel.") \
	X(fragments_sent, "Fragments that the AF_XDP loops sent.") \
	X(fragments_lost, "Fragments that an AF_XDP loop could not send.") \
	X(flood_copies_lost, "Unicast copies of a packet for all hosts that could not be sent.") \
	X(tx_refused, "Frames that were not sent because their AF_XDP descriptor was invalid.") \
	X(odd_events_lost, "History events that were lost because a ring or map was full.") \
	X(filter_missed, "Packets that showed that the tc ingress filter is not reached.")
/* clang-format on */

#define XG_ENUM_VERDICT(name, action, sentence) XG_COUNT_##name,
#define XG_ENUM_SIDE(name, sentence) XG_COUNT_##name,

/*
 * The result of a stage: what has happened to the frame, or what its caller must still do with it.
 *
 * A final verdict is named XG_COUNT_*, and its value is the index of its counter. The other members
 * have no counter. They are negative only so that they are no index; compare them by name.
 */
enum xg_verdict {
	/* The stage has left the frame unchanged, and the next stage decides. */
	XG_NO_VERDICT = -8,

	/* The frame is on its way, and another place counts its final verdict. */
	XG_LEFT_TO_FILTER,	/* The tc ingress program will send and count it. */
	XG_REDIRECTED,		/* The AF_XDP loop will count it, or transmit_on() has. */

	/* A stage leaves these steps to its caller, mostly because it is too deep on the stack. */
	XG_MUST_FLOOD,		/* The session's owner is unknown, or is not this host after all. */
	XG_MUST_HAND_OFF,	/* The packet goes to the taker that has been chosen. */
	XG_MUST_ASK_PREVIOUS_OWNER,	/* The datagram is sent with XG_MARK_UNKNOWN_ID. */
	XG_MUST_PLACE,		/* A peer has sent a new connection, so the hand-off applies. */
	XG_MUST_RETURN,		/* This host refuses a connection that was handed to it. */

	XG_VERDICTS(XG_ENUM_VERDICT)
};

_Static_assert(XG_MUST_RETURN == -1, "the final verdicts begin at index 0");

#define XG_PLUS_ONE(...) +1

/* The counters of other events. In an array of counters, they follow those of the verdicts. */
enum xg_side_counter {
	XG_LAST_VERDICT = -1 XG_VERDICTS(XG_PLUS_ONE),
	XG_SIDE_COUNTERS(XG_ENUM_SIDE)
};

/* The length of an array of all counters. */
enum { XG_COUNTERS = 0 XG_VERDICTS(XG_PLUS_ONE) XG_SIDE_COUNTERS(XG_PLUS_ONE) };

#endif
