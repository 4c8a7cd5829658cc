# SPDX-License-Identifier: BSD-2-Clause
"""The attributes of Statistics, which stats.py makes at run time of csrc/packet/stats.h.

Written by `make stubs`; do not edit.
"""

class CounterAttributes:
    """One attribute for each counter."""

    __slots__ = ()
    @property
    def passed_not_ip(self) -> int:
        """Not IPv4 or IPv6 (ARP, LLDP, …). The frame is passed to the stack."""

    @property
    def passed_unparsed(self) -> int:
        """Truncated, or a header that the parser does not know.

        The frame is passed to the stack.
        """

    @property
    def passed_fragment(self) -> int:
        """A later fragment to no VIP, or whose first one was passed.

        The frame is passed to the stack.
        """

    @property
    def fragment_unknown(self) -> int:
        """A later fragment to a VIP, without its first one. The frame is passed to the stack."""

    @property
    def passed_echo(self) -> int:
        """An ICMP echo request to a VIP: each host answers by itself.

        The frame is passed to the stack.
        """

    @property
    def passed_icmp(self) -> int:
        """ICMP to a VIP, neither echo nor an error that quotes a service.

        The frame is passed to the stack.
        """

    @property
    def passed_icmp_own(self) -> int:
        """An ICMP error about a session of this host, or of no host.

        The frame is passed to the stack.
        """

    @property
    def passed_other_host(self) -> int:
        """For the MAC address of another host: a switch flooded it.

        The frame is passed to the stack.
        """

    @property
    def passed_no_service(self) -> int:
        """The destination is not a configured service. The frame is passed to the stack."""

    @property
    def passed_own(self) -> int:
        """A packet of this host's own session. The frame is passed to the stack."""

    @property
    def passed_unowned(self) -> int:
        """No host has the session: the local kernel may answer.

        The frame is passed to the stack.
        """

    @property
    def passed_lost(self) -> int:
        """The session's host is lost: the local kernel may answer.

        The frame is passed to the stack.
        """

    @property
    def passed_syn(self) -> int:
        """A SYN that opens a new session. The frame is passed to the stack."""

    @property
    def passed_known(self) -> int:
        """The table lacks the session, but this kernel has it. The frame is passed to the stack."""

    @property
    def passed_stale_entry(self) -> int:
        """The table names another host, but this kernel has it.

        The frame is passed to the stack.
        """

    @property
    def passed_udp_new(self) -> int:
        """UDP to a service that belongs to no known session. The frame is passed to the stack."""

    @property
    def passed_no_taker(self) -> int:
        """A new connection to hand off, which no other host takes.

        The frame is passed to the stack.
        """

    @property
    def passed_exempt(self) -> int:
        """A new connection to hand off, but its client is exempt.

        The frame is passed to the stack.
        """

    @property
    def dropped_no_flags(self) -> int:
        """TCP with none of SYN, ACK and RST. The frame is dropped."""

    @property
    def stray_forwarded(self) -> int:
        """A stray, encapsulated to the owner. The frame is sent."""

    @property
    def syn_forwarded(self) -> int:
        """A SYN of a session that another host owns, encapsulated to it. The frame is sent."""

    @property
    def quic_forwarded(self) -> int:
        """QUIC whose connection id names another host, encapsulated to it. The frame is sent."""

    @property
    def handed_off(self) -> int:
        """A packet of a new connection, sent to a host that serves it instead.

        The frame is sent.
        """

    @property
    def udp_returned(self) -> int:
        """UDP sent back: no server here wants it, or to confirm a flood. The frame is sent."""

    @property
    def syn_returned(self) -> int:
        """A SYN from another host, sent back: this host does not serve it. The frame is sent."""

    @property
    def miss_flooded(self) -> int:
        """A miss, encapsulated to the flood group. The frame is sent."""

    @property
    def miss_over_budget_new(self) -> int:
        """A miss of a new client, above the budget for these. The frame is dropped."""

    @property
    def miss_over_budget_seen(self) -> int:
        """A miss of a client seen before, above the budget. The frame is dropped."""

    @property
    def miss_no_flood(self) -> int:
        """A miss that cannot be flooded: no path leads to other hosts. The frame is dropped."""

    @property
    def miss_waits(self) -> int:
        """The session's host is lost, but may return: the client waits. The frame is dropped."""

    @property
    def miss_relayed(self) -> int:
        """A miss that this host cannot flood, sent to a host that can. The frame is sent."""

    @property
    def fragment_forwarded(self) -> int:
        """A later fragment, sent where its first one was sent. The frame is sent."""

    @property
    def fragment_over_budget(self) -> int:
        """A later fragment of a flooded packet, above the budget. The frame is dropped."""

    @property
    def dropped_tiny_fragment(self) -> int:
        """A first fragment to a VIP that ends before its ports do. The frame is dropped."""

    @property
    def icmp_forwarded(self) -> int:
        """An ICMP error, encapsulated to the owner of what it quotes. The frame is sent."""

    @property
    def icmp_flooded(self) -> int:
        """An ICMP error about a session that is in no table, flooded. The frame is sent."""

    @property
    def icmp_dropped(self) -> int:
        """An ICMP error above the floods' budget, or without a flood group.

        The frame is dropped.
        """

    @property
    def fragmented(self) -> int:
        """Too big for the path: sent in fragments by the loop. The frame is sent."""

    @property
    def fragment_no_frames(self) -> int:
        """To be sent in fragments, but the loop had no frames free. The frame is dropped."""

    @property
    def too_big_answered(self) -> int:
        """Too big for its path: the sender got an ICMP error. The frame is sent."""

    @property
    def too_big(self) -> int:
        """Too big for its path, and no ICMP error was possible or allowed. The frame is dropped."""

    @property
    def no_checksum(self) -> int:
        """An IPv6 packet without the checksum that the outer one is made of.

        The frame is dropped.
        """

    @property
    def no_headroom(self) -> int:
        """The driver left no room for the outer headers. The frame is dropped."""

    @property
    def overtaken(self) -> int:
        """The table changed while the frame was on its way to the loop. The frame is dropped."""

    @property
    def loop_stale(self) -> int:
        """The frame waited for seconds, because the agent was frozen. The frame is dropped."""

    @property
    def loop_lost(self) -> int:
        """The frame was lost on its way to the loop. The frame is dropped."""

    @property
    def chain_refused(self) -> int:
        """A frame in several buffers that is incomplete or has too many. The frame is dropped."""

    @property
    def delivered_stray(self) -> int:
        """A stray from another host, without its outer headers.

        The frame is passed to the stack.
        """

    @property
    def delivered_syn(self) -> int:
        """A SYN from another host, without its outer headers. The frame is passed to the stack."""

    @property
    def delivered_udp(self) -> int:
        """UDP from another host, without its outer headers. The frame is passed to the stack."""

    @property
    def delivered_flood(self) -> int:
        """A flood of a session that this kernel has. The frame is passed to the stack."""

    @property
    def delivered_fragment(self) -> int:
        """A later fragment from another host, with its first one.

        The frame is passed to the stack.
        """

    @property
    def delivered_icmp(self) -> int:
        """An ICMP error from another host, about a session here.

        The frame is passed to the stack.
        """

    @property
    def fragment_refused(self) -> int:
        """A later fragment sent here whose first one was not delivered. The frame is dropped."""

    @property
    def icmp_unknown(self) -> int:
        """An ICMP error from another host, about no session here. The frame is dropped."""

    @property
    def flood_unknown(self) -> int:
        """A flood of a session that this kernel does not have. The frame is dropped."""

    @property
    def flood_syn(self) -> int:
        """A flooded SYN: a flood never opens a session. The frame is dropped."""

    @property
    def misdirected_flooded(self) -> int:
        """From another host, but not known here: flooded once. The frame is sent."""

    @property
    def misdirected_dropped(self) -> int:
        """Sent here by another host, not known, not to be flooded. The frame is dropped."""

    @property
    def tunnel_bad_source(self) -> int:
        """A tunnel packet whose outer source is no host of the POP.

        The frame is passed to the stack.
        """

    @property
    def tunnel_bad_cookie(self) -> int:
        """A tunnel packet with a wrong cookie. The frame is passed to the stack."""

    @property
    def tunnel_malformed(self) -> int:
        """Of another tunnel format, or with a truncated inner packet.

        The frame is passed to the stack.
        """

    @property
    def tunnel_no_service(self) -> int:
        """A tunnel packet whose inner destination is no service.

        The frame is passed to the stack.
        """

    @property
    def tunnel_ecn_dropped(self) -> int:
        """Congestion marked outside, no ECN inside (RFC 6040). The frame is dropped."""

    @property
    def probe_answered(self) -> int:
        """A liveness probe, or a question about a session: answered. The frame is sent."""

    @property
    def path_probed(self) -> int:
        """A path probe. The agent reports those that do not arrive. The frame is dropped."""

    @property
    def observed_stray(self) -> int:
        """A stray of a service that only observes: not forwarded.

        The frame is passed to the stack.
        """

    @property
    def observed_miss(self) -> int:
        """A miss of a service that only observes: not flooded. The frame is passed to the stack."""

    @property
    def observed_icmp(self) -> int:
        """An ICMP error about a service that only observes: not forwarded.

        The frame is passed to the stack.
        """

    @property
    def observed_drop(self) -> int:
        """A packet that would be dropped, but its service only observes.

        The frame is passed to the stack.
        """

    @property
    def socket_events_lost(self) -> int:
        """Socket events lost to a full ring. All sockets are read again. Ends no frame."""

    @property
    def packet_events_lost(self) -> int:
        """Packet events lost to a full ring. They are only hints. Ends no frame."""

    @property
    def socket_events(self) -> int:
        """Sockets of services that opened or closed on this host. Ends no frame."""

    @property
    def handed_over(self) -> int:
        """Frames that the XDP program handed to an AF_XDP loop. Ends no frame."""

    @property
    def loop_behind(self) -> int:
        """Frames that the XDP program sent, because a loop was stopped or behind. Ends no frame."""

    @property
    def flood_copies(self) -> int:
        """Copies of floods, sent to hosts that the flood group does not reach. Ends no frame."""

    @property
    def fragments_sent(self) -> int:
        """Fragments that the loops sent. Ends no frame."""

    @property
    def fragments_lost(self) -> int:
        """Fragments that a loop could not send. Ends no frame."""

    @property
    def flood_copies_lost(self) -> int:
        """Copies of floods that a loop could not send. Ends no frame."""

    @property
    def tx_refused(self) -> int:
        """Frames with a bad descriptor, which the loop or the kernel refused. Ends no frame."""

    @property
    def odd_events_lost(self) -> int:
        """Anomalies of sessions that were not recorded, for lack of room. Ends no frame."""
