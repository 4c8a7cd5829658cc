/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Lists every data-path counter, with a sentence that describes it.
 *
 * Each frame that reaches the XDP program gets exactly one verdict from XG_VERDICTS. The XDP
 * program counts the verdict, or the AF_XDP loop does if the frame was redirected. So the verdict
 * counters add up to the number of frames, except for frames still in the loop's ring.
 * XG_SIDE_COUNTERS count other events.
 *
 * The middle column is the only place that defines the XDP action for a verdict. Python reads this
 * file to name the counters, so keep one entry per line.
 */
#ifndef XG_STATS_H
#define XG_STATS_H

/* clang-format off */
#define XG_VERDICTS(X) \
	X(passed_not_ip, PASS, "Not IPv4 or IPv6 (ARP, LLDP, …).") \
	X(passed_unparsed, PASS, "Truncated, or a header that the parser does not know.") \
	X(passed_fragment, PASS, "A later fragment to no VIP, or whose first one was passed.") \
	X(fragment_unknown, PASS, "A later fragment to a VIP, without its first one.") \
	X(passed_echo, PASS, "An ICMP echo request to a VIP: each host answers by itself.") \
	X(passed_icmp, PASS, "ICMP to a VIP, neither echo nor an error that quotes a service.") \
	X(passed_icmp_own, PASS, "An ICMP error about a session of this host, or of no host.") \
	X(passed_other_host, PASS, "For the MAC address of another host: a switch flooded it.") \
	X(passed_no_service, PASS, "The destination is not a configured service.") \
	X(passed_own, PASS, "A packet of this host's own session.") \
	X(passed_unowned, PASS, "No host has the session: the local kernel may answer.") \
	X(passed_lost, PASS, "The session's host is lost: the local kernel may answer.") \
	X(passed_syn, PASS, "A SYN that opens a new session.") \
	X(passed_known, PASS, "The table lacks the session, but this kernel has it.") \
	X(passed_stale_entry, PASS, "The table names another host, but this kernel has it.") \
	X(passed_udp_new, PASS, "UDP to a service that belongs to no known session.") \
	X(passed_no_taker, PASS, "A new connection to hand off, which no other host takes.") \
	X(passed_exempt, PASS, "A new connection to hand off, but its client is exempt.") \
	X(dropped_no_flags, DROP, "TCP with none of SYN, ACK and RST.") \
	X(stray_forwarded, TX, "A stray, encapsulated to the owner.") \
	X(syn_forwarded, TX, "A SYN of a session that another host owns, encapsulated to it.") \
	X(quic_forwarded, TX, "QUIC whose connection id names another host, encapsulated to it.") \
	X(handed_off, TX, "A packet of a new connection, sent to a host that serves it instead.") \
	X(udp_returned, TX, "UDP sent back: no server here wants it, or to confirm a flood.") \
	X(syn_returned, TX, "A SYN from another host, sent back: this host does not serve it.") \
	X(miss_flooded, TX, "A miss, encapsulated to the flood group.") \
	X(miss_over_budget_new, DROP, "A miss of a new client, above the budget for these.") \
	X(miss_over_budget_seen, DROP, "A miss of a client seen before, above the budget.") \
	X(miss_no_flood, DROP, "A miss that cannot be flooded: no path leads to other hosts.") \
	X(miss_waits, DROP, "The session's host is lost, but may return: the client waits.") \
	X(miss_relayed, TX, "A miss that this host cannot flood, sent to a host that can.") \
	X(fragment_forwarded, TX, "A later fragment, sent where its first one was sent.") \
	X(fragment_over_budget, DROP, "A later fragment of a flooded packet, above the budget.") \
	X(dropped_tiny_fragment, DROP, "A first fragment to a VIP that ends before its ports do.") \
	X(icmp_forwarded, TX, "An ICMP error, encapsulated to the owner of what it quotes.") \
	X(icmp_flooded, TX, "An ICMP error about a session that is in no table, flooded.") \
	X(icmp_dropped, DROP, "An ICMP error above the floods' budget, or without a flood group.") \
	X(fragmented, TX, "Too big for the path: sent in fragments by the loop.") \
	X(fragment_no_frames, DROP, "To be sent in fragments, but the loop had no frames free.") \
	X(too_big_answered, TX, "Too big for its path: the sender got an ICMP error.") \
	X(too_big, DROP, "Too big for its path, and no ICMP error was possible or allowed.") \
	X(no_checksum, DROP, "An IPv6 packet without the checksum that the outer one is made of.") \
	X(no_headroom, DROP, "The driver left no room for the outer headers.") \
	X(overtaken, DROP, "The table changed while the frame was on its way to the loop.") \
	X(loop_stale, DROP, "The frame waited for seconds, because the agent was frozen.") \
	X(loop_lost, DROP, "The frame was lost on its way to the loop.") \
	X(chain_refused, DROP, "A frame in several buffers that is incomplete or has too many.") \
	X(delivered_stray, PASS, "A stray from another host, without its outer headers.") \
	X(delivered_syn, PASS, "A SYN from another host, without its outer headers.") \
	X(delivered_udp, PASS, "UDP from another host, without its outer headers.") \
	X(delivered_flood, PASS, "A flood of a session that this kernel has.") \
	X(delivered_fragment, PASS, "A later fragment from another host, with its first one.") \
	X(delivered_icmp, PASS, "An ICMP error from another host, about a session here.") \
	X(fragment_refused, DROP, "A later fragment sent here whose first one was not delivered.") \
	X(icmp_unknown, DROP, "An ICMP error from another host, about no session here.") \
	X(flood_unknown, DROP, "A flood of a session that this kernel does not have.") \
	X(flood_syn, DROP, "A flooded SYN: a flood never opens a session.") \
	X(misdirected_flooded, TX, "From another host, but not known here: flooded once.") \
	X(misdirected_dropped, DROP, "Sent here by another host, not known, not to be flooded.") \
	X(tunnel_bad_source, PASS, "A tunnel packet whose outer source is no host of the POP.") \
	X(tunnel_bad_cookie, PASS, "A tunnel packet with a wrong cookie.") \
	X(tunnel_malformed, PASS, "Of another tunnel format, or with a truncated inner packet.") \
	X(tunnel_no_service, PASS, "A tunnel packet whose inner destination is no service.") \
	X(tunnel_ecn_dropped, DROP, "Congestion marked outside, no ECN inside (RFC 6040).") \
	X(probe_answered, TX, "A liveness probe, or a question about a session: answered.") \
	X(path_probed, DROP, "A path probe. The agent reports those that do not arrive.") \
	X(observed_stray, PASS, "A stray of a service that only observes: not forwarded.") \
	X(observed_miss, PASS, "A miss of a service that only observes: not flooded.") \
	X(observed_icmp, PASS, "An ICMP error about a service that only observes: not forwarded.") \
	X(observed_drop, PASS, "A packet that would be dropped, but its service only observes.")

#define XG_SIDE_COUNTERS(X) \
	X(socket_events_lost, "Socket events lost to a full ring. All sockets are read again.") \
	X(packet_events_lost, "Packet events lost to a full ring. They are only hints.") \
	X(socket_events, "Sockets of services that opened or closed on this host.") \
	X(handed_over, "Frames that the XDP program handed to an AF_XDP loop.") \
	X(loop_behind, "Frames that the XDP program sent, because a loop was stopped or behind.") \
	X(flood_copies, "Copies of floods, sent to hosts that the flood group does not reach.") \
	X(fragments_sent, "Fragments that the loops sent.") \
	X(fragments_lost, "Fragments that a loop could not send.") \
	X(flood_copies_lost, "Copies of floods that a loop could not send.") \
	X(tx_refused, "Frames with a bad descriptor, which the loop or the kernel refused.") \
	X(odd_events_lost, "Anomalies of sessions that were not recorded, for lack of room.")
/* clang-format on */

#define XG_ENUM_VERDICT(name, action, sentence) XG_COUNT_##name,
#define XG_ENUM_SIDE(name, sentence) XG_COUNT_##name,

enum xg_counter {
	XG_VERDICTS(XG_ENUM_VERDICT)
	XG_SIDE_COUNTERS(XG_ENUM_SIDE)
	XG_COUNTERS
};

#endif
