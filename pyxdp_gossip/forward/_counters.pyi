# SPDX-License-Identifier: BSD-2-Clause
"""The attributes of Statistics, which stats.py makes at run time of csrc/packet/stats.h.

Written by `make stubs`; do not edit.
"""

class CounterAttributes:
    """One attribute for each counter."""

    __slots__ = ()
    @property
    def passed_not_ip(self) -> int:
        """A frame that is neither IPv4 nor IPv6, such as ARP or LLDP.

        The frame is passed to the stack.
        """

    @property
    def passed_unparsed(self) -> int:
        """A packet that is truncated, malformed, or not TCP or UDP.

        The frame is passed to the stack.
        """

    @property
    def passed_fragment(self) -> int:
        """A non-first fragment of a packet that stays on this host.

        The frame is passed to the stack.
        """

    @property
    def fragment_unknown(self) -> int:
        """A fragment to a VIP whose first fragment was not seen.

        The frame is passed to the stack.
        """

    @property
    def passed_echo(self) -> int:
        """An ICMP echo request (ping) to a VIP. Each host replies itself.

        The frame is passed to the stack.
        """

    @property
    def passed_icmp(self) -> int:
        """ICMP to a VIP, other than a ping or an error about a service.

        The frame is passed to the stack.
        """

    @property
    def passed_icmp_own(self) -> int:
        """An ICMP error about a session that is local or has no owner.

        The frame is passed to the stack.
        """

    @property
    def passed_other_host(self) -> int:
        """A frame for another host's MAC address (switch flooding).

        The frame is passed to the stack.
        """

    @property
    def passed_no_service(self) -> int:
        """A packet whose destination is not a configured service.

        The frame is passed to the stack.
        """

    @property
    def passed_own(self) -> int:
        """A packet of a session that this host owns. The frame is passed to the stack."""

    @property
    def passed_unowned(self) -> int:
        """A packet of a session that no host has claimed. The frame is passed to the stack."""

    @property
    def passed_lost(self) -> int:
        """A packet of a failed host's session. TCP clients get a reset.

        The frame is passed to the stack.
        """

    @property
    def passed_syn(self) -> int:
        """A SYN that opens a new session. The frame is passed to the stack."""

    @property
    def passed_known(self) -> int:
        """A packet of a local session that is not in the session table.

        The frame is passed to the stack.
        """

    @property
    def passed_stale_entry(self) -> int:
        """A packet of a local session with an outdated table entry.

        The frame is passed to the stack.
        """

    @property
    def passed_udp_new(self) -> int:
        """A UDP datagram that may open a new session. The frame is passed to the stack."""

    @property
    def passed_no_taker(self) -> int:
        """A new connection kept here because no other host can take it.

        The frame is passed to the stack.
        """

    @property
    def passed_exempt(self) -> int:
        """A new connection kept here: its client is exempt from hand-off.

        The frame is passed to the stack.
        """

    @property
    def dropped_no_flags(self) -> int:
        """A TCP segment without a SYN, ACK or RST flag. The frame is dropped."""

    @property
    def stray_forwarded(self) -> int:
        """A packet of another host's session, forwarded to that host. The frame is sent."""

    @property
    def syn_forwarded(self) -> int:
        """A SYN that matches another host's session, forwarded to that host. The frame is sent."""

    @property
    def quic_forwarded(self) -> int:
        """A QUIC packet, forwarded to the host that has its connection id. The frame is sent."""

    @property
    def handed_off(self) -> int:
        """A packet of a new connection that was handed off to another host. The frame is sent."""

    @property
    def udp_returned(self) -> int:
        """A forwarded UDP datagram that was returned to the sending host. The frame is sent."""

    @property
    def syn_returned(self) -> int:
        """A forwarded SYN, sent back because this host does not accept it. The frame is sent."""

    @property
    def miss_flooded(self) -> int:
        """A packet sent to all hosts to find its session's owner. The frame is sent."""

    @property
    def miss_over_budget_new(self) -> int:
        """The first packet of an unknown flow, over the rate limit. The frame is dropped."""

    @property
    def miss_over_budget_seen(self) -> int:
        """A later packet of an unknown flow, over the rate limit. The frame is dropped."""

    @property
    def miss_no_flood(self) -> int:
        """A packet to forward, but no other host is reachable. The frame is dropped."""

    @property
    def miss_waits(self) -> int:
        """A RST or rate-limited packet of a failed host's session. The frame is dropped."""

    @property
    def miss_relayed(self) -> int:
        """A packet that another host is asked to send to all hosts. The frame is sent."""

    @property
    def fragment_forwarded(self) -> int:
        """A non-first fragment, sent to the same host as the first. The frame is sent."""

    @property
    def fragment_over_budget(self) -> int:
        """A fragment for all hosts that exceeded the rate limit. The frame is dropped."""

    @property
    def dropped_tiny_fragment(self) -> int:
        """A first fragment to a VIP, too short to hold the ports. The frame is dropped."""

    @property
    def icmp_forwarded(self) -> int:
        """An ICMP error, forwarded to the host that owns its session. The frame is sent."""

    @property
    def icmp_flooded(self) -> int:
        """An ICMP error about an unknown session, sent to all hosts. The frame is sent."""

    @property
    def icmp_dropped(self) -> int:
        """An ICMP error for all hosts: rate-limited, or no multicast group.

        The frame is dropped.
        """

    @property
    def fragmented(self) -> int:
        """A packet that exceeded the tunnel's MTU and was sent in fragments. The frame is sent."""

    @property
    def fragment_no_frames(self) -> int:
        """An oversized packet. AF_XDP had no buffers to fragment it. The frame is dropped."""

    @property
    def too_big_answered(self) -> int:
        """A packet over the tunnel's MTU. Its sender got an ICMP error. The frame is sent."""

    @property
    def too_big(self) -> int:
        """A packet over the tunnel's MTU. No ICMP error could be sent. The frame is dropped."""

    @property
    def merged_lost(self) -> int:
        """A merged TCP packet that could not be segmented for the tunnel. The frame is dropped."""

    @property
    def no_checksum(self) -> int:
        """A packet without a checksum, which the IPv6 tunnel needs. The frame is dropped."""

    @property
    def no_headroom(self) -> int:
        """A packet for which the driver left no room for tunnel headers. The frame is dropped."""

    @property
    def overtaken(self) -> int:
        """A frame whose table entry changed while it was queued for AF_XDP.

        The frame is dropped.
        """

    @property
    def loop_stale(self) -> int:
        """A frame that was queued for seconds while the agent was stalled. The frame is dropped."""

    @property
    def loop_lost(self) -> int:
        """A frame that was redirected to an AF_XDP loop but never arrived. The frame is dropped."""

    @property
    def chain_refused(self) -> int:
        """A multi-buffer frame that is incomplete or has too many parts. The frame is dropped."""

    @property
    def delivered_stray(self) -> int:
        """A packet of a local session, forwarded here by another host.

        The frame is passed to the stack.
        """

    @property
    def delivered_syn(self) -> int:
        """A SYN that another host forwarded here. The frame is passed to the stack."""

    @property
    def delivered_udp(self) -> int:
        """A UDP datagram that another host forwarded here. The frame is passed to the stack."""

    @property
    def delivered_flood(self) -> int:
        """A packet of a local session that was sent to all hosts.

        The frame is passed to the stack.
        """

    @property
    def delivered_fragment(self) -> int:
        """A forwarded fragment whose first fragment was delivered.

        The frame is passed to the stack.
        """

    @property
    def delivered_icmp(self) -> int:
        """A forwarded ICMP error about a local session. The frame is passed to the stack."""

    @property
    def fragment_refused(self) -> int:
        """A forwarded fragment whose first fragment was not delivered. The frame is dropped."""

    @property
    def icmp_unknown(self) -> int:
        """A forwarded ICMP error about a session that is not local. The frame is dropped."""

    @property
    def flood_unknown(self) -> int:
        """A packet that was sent to all hosts. Its session is not local. The frame is dropped."""

    @property
    def flood_syn(self) -> int:
        """A SYN that was sent to all hosts. No host accepts such a SYN. The frame is dropped."""

    @property
    def misdirected_flooded(self) -> int:
        """A packet forwarded here by mistake, then sent to all hosts. The frame is sent."""

    @property
    def misdirected_dropped(self) -> int:
        """A packet forwarded here by mistake, and then dropped. The frame is dropped."""

    @property
    def tunnel_bad_source(self) -> int:
        """A tunnel packet whose sender is not a host of the POP.

        The frame is passed to the stack.
        """

    @property
    def tunnel_bad_cookie(self) -> int:
        """A tunnel packet with a wrong authentication cookie. The frame is passed to the stack."""

    @property
    def tunnel_malformed(self) -> int:
        """A tunnel packet that is malformed or has another format.

        The frame is passed to the stack.
        """

    @property
    def tunnel_no_service(self) -> int:
        """A tunnel packet whose inner destination is not a service.

        The frame is passed to the stack.
        """

    @property
    def tunnel_ecn_dropped(self) -> int:
        """A congestion-marked tunnel packet whose payload lacks ECN. The frame is dropped."""

    @property
    def probe_answered(self) -> int:
        """A probe or socket query that this host answered. The frame is sent."""

    @property
    def path_probed(self) -> int:
        """A probe with which another host tests the tunnel and its MTU. The frame is dropped."""

    @property
    def observed_stray(self) -> int:
        """A packet that would be forwarded, but observe mode is on.

        The frame is passed to the stack.
        """

    @property
    def observed_miss(self) -> int:
        """A packet that would go to all hosts, but observe mode is on.

        The frame is passed to the stack.
        """

    @property
    def observed_icmp(self) -> int:
        """An ICMP error that would be forwarded, but observe mode is on.

        The frame is passed to the stack.
        """

    @property
    def observed_drop(self) -> int:
        """A packet that would be dropped, but observe mode is on.

        The frame is passed to the stack.
        """

    @property
    def socket_events_lost(self) -> int:
        """Socket events lost to a full ring buffer. Sockets are rescanned.

        This counter is not a verdict.
        """

    @property
    def packet_events_lost(self) -> int:
        """Packet events that were lost because a ring buffer was full.

        This counter is not a verdict.
        """

    @property
    def socket_events(self) -> int:
        """Service sockets that opened or closed on this host. This counter is not a verdict."""

    @property
    def handed_over(self) -> int:
        """Frames that the XDP program redirected to an AF_XDP loop.

        This counter is not a verdict.
        """

    @property
    def loop_behind(self) -> int:
        """Frames that XDP sent itself because the AF_XDP loop was stopped or busy.

        This counter is not a verdict.
        """

    @property
    def flood_copies(self) -> int:
        """Unicast packets sent to hosts that multicast does not reach.

        This counter is not a verdict.
        """

    @property
    def segmented(self) -> int:
        """Merged TCP packets that the kernel segmented for the tunnel.

        This counter is not a verdict.
        """

    @property
    def fragments_sent(self) -> int:
        """Fragments that the AF_XDP loops sent. This counter is not a verdict."""

    @property
    def fragments_lost(self) -> int:
        """Fragments that an AF_XDP loop could not send. This counter is not a verdict."""

    @property
    def flood_copies_lost(self) -> int:
        """Unicast copies of a packet for all hosts that could not be sent.

        This counter is not a verdict.
        """

    @property
    def tx_refused(self) -> int:
        """Frames that were not sent because their AF_XDP descriptor was invalid.

        This counter is not a verdict.
        """

    @property
    def odd_events_lost(self) -> int:
        """History events that were lost because a ring or map was full.

        This counter is not a verdict.
        """
