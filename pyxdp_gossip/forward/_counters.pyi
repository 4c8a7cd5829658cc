# SPDX-License-Identifier: BSD-2-Clause
"""The attributes of Statistics, which stats.py makes at run time of csrc/packet/stats.h.

Written by `make stubs`; do not edit.
"""

from typing import Final

class CounterAttributes:
    """One attribute for each counter."""

    __slots__ = ()
    passed_not_ip: Final[int]
    """A frame that is neither IPv4 nor IPv6, such as ARP or LLDP.

    The frame is passed to the stack.
    """
    passed_unparsed: Final[int]
    """A packet that is truncated, malformed, or not TCP or UDP.

    The frame is passed to the stack.
    """
    passed_fragment: Final[int]
    """A non-first fragment of a packet that stays on this host.

    The frame is passed to the stack.
    """
    fragment_unknown: Final[int]
    """A fragment to a VIP whose first fragment was not seen. The frame is passed to the stack."""
    passed_echo: Final[int]
    """An ICMP echo request (ping) to a VIP. Each host replies itself.

    The frame is passed to the stack.
    """
    passed_icmp: Final[int]
    """ICMP to a VIP, other than a ping or an error about a service.

    The frame is passed to the stack.
    """
    passed_icmp_own: Final[int]
    """An ICMP error about a session that is local or has no owner.

    The frame is passed to the stack.
    """
    passed_other_host: Final[int]
    """A frame for another host's MAC address (switch flooding).

    The frame is passed to the stack.
    """
    passed_no_service: Final[int]
    """A packet whose destination is not a configured service. The frame is passed to the stack."""
    passed_own: Final[int]
    """A packet of a session that this host owns. The frame is passed to the stack."""
    passed_unowned: Final[int]
    """A packet of a session that no host has claimed. The frame is passed to the stack."""
    passed_lost: Final[int]
    """A packet of a failed host's session. TCP clients get a reset.

    The frame is passed to the stack.
    """
    passed_syn: Final[int]
    """A SYN that opens a new session. The frame is passed to the stack."""
    passed_known: Final[int]
    """A packet of a local session that is not in the session table.

    The frame is passed to the stack.
    """
    passed_stale_entry: Final[int]
    """A packet of a local session with an outdated table entry.

    The frame is passed to the stack.
    """
    passed_udp_new: Final[int]
    """A UDP datagram that may open a new session. The frame is passed to the stack."""
    passed_no_taker: Final[int]
    """A new connection kept here because no other host can take it.

    The frame is passed to the stack.
    """
    passed_exempt: Final[int]
    """A new connection kept here: its client is exempt from hand-off.

    The frame is passed to the stack.
    """
    dropped_no_flags: Final[int]
    """A TCP segment without a SYN, ACK or RST flag. The frame is dropped."""
    stray_forwarded: Final[int]
    """A packet of another host's session, forwarded to that host. The frame is sent."""
    syn_forwarded: Final[int]
    """A SYN that matches another host's session, forwarded to that host. The frame is sent."""
    quic_forwarded: Final[int]
    """A QUIC packet, forwarded to the host that has its connection id. The frame is sent."""
    handed_off: Final[int]
    """A packet of a new connection that was handed off to another host. The frame is sent."""
    udp_returned: Final[int]
    """A forwarded UDP datagram that was returned to the sending host. The frame is sent."""
    syn_returned: Final[int]
    """A forwarded SYN, sent back because this host does not accept it. The frame is sent."""
    miss_flooded: Final[int]
    """A packet sent to all hosts to find its session's owner. The frame is sent."""
    miss_over_budget_new: Final[int]
    """The first packet of an unknown flow, over the rate limit. The frame is dropped."""
    miss_over_budget_seen: Final[int]
    """A later packet of an unknown flow, over the rate limit. The frame is dropped."""
    miss_no_flood: Final[int]
    """A packet to forward, but no other host is reachable. The frame is dropped."""
    miss_waits: Final[int]
    """A RST or rate-limited packet of a failed host's session. The frame is dropped."""
    miss_relayed: Final[int]
    """A packet that another host is asked to send to all hosts. The frame is sent."""
    fragment_forwarded: Final[int]
    """A non-first fragment, sent to the same host as the first. The frame is sent."""
    fragment_over_budget: Final[int]
    """A fragment for all hosts that exceeded the rate limit. The frame is dropped."""
    dropped_tiny_fragment: Final[int]
    """A first fragment to a VIP, too short to hold the ports. The frame is dropped."""
    icmp_forwarded: Final[int]
    """An ICMP error, forwarded to the host that owns its session. The frame is sent."""
    icmp_flooded: Final[int]
    """An ICMP error about an unknown session, sent to all hosts. The frame is sent."""
    icmp_dropped: Final[int]
    """An ICMP error for all hosts: rate-limited, or no multicast group. The frame is dropped."""
    fragmented: Final[int]
    """A packet over the tunnel's MTU, sent as TCP segments or fragments. The frame is sent."""
    fragment_no_frames: Final[int]
    """An oversized packet. AF_XDP had no buffers to fragment it. The frame is dropped."""
    too_big_answered: Final[int]
    """A packet over the tunnel's MTU. Its sender got an ICMP error. The frame is sent."""
    too_big: Final[int]
    """A packet over the tunnel's MTU. No ICMP error could be sent. The frame is dropped."""
    merged_lost: Final[int]
    """A merged packet that could not be segmented for the tunnel. The frame is dropped."""
    no_checksum: Final[int]
    """A packet without a checksum. This counter is always 0. The frame is dropped."""
    no_headroom: Final[int]
    """A packet for which the driver left no room for tunnel headers. The frame is dropped."""
    overtaken: Final[int]
    """A frame whose table entry changed while it was queued for AF_XDP. The frame is dropped."""
    loop_stale: Final[int]
    """A frame that was queued for seconds while the agent was stalled. The frame is dropped."""
    loop_lost: Final[int]
    """A frame that was redirected to an AF_XDP loop but never arrived. The frame is dropped."""
    chain_refused: Final[int]
    """A multi-buffer frame that is incomplete or has too many parts. The frame is dropped."""
    delivered_stray: Final[int]
    """A packet of a local session, forwarded here by another host.

    The frame is passed to the stack.
    """
    delivered_syn: Final[int]
    """A SYN that another host forwarded here. The frame is passed to the stack."""
    delivered_udp: Final[int]
    """A UDP datagram that another host forwarded here. The frame is passed to the stack."""
    delivered_flood: Final[int]
    """A packet of a local session that was sent to all hosts. The frame is passed to the stack."""
    delivered_fragment: Final[int]
    """A forwarded fragment whose first fragment was delivered. The frame is passed to the stack."""
    delivered_icmp: Final[int]
    """A forwarded ICMP error about a local session. The frame is passed to the stack."""
    fragment_refused: Final[int]
    """A forwarded fragment whose first fragment was not delivered. The frame is dropped."""
    icmp_unknown: Final[int]
    """A forwarded ICMP error about a session that is not local. The frame is dropped."""
    flood_unknown: Final[int]
    """A packet that was sent to all hosts. Its session is not local. The frame is dropped."""
    flood_syn: Final[int]
    """A SYN that was sent to all hosts. No host accepts such a SYN. The frame is dropped."""
    misdirected_flooded: Final[int]
    """A packet forwarded here by mistake, then sent to all hosts. The frame is sent."""
    misdirected_dropped: Final[int]
    """A packet forwarded here by mistake, and then dropped. The frame is dropped."""
    tunnel_bad_source: Final[int]
    """A tunnel packet whose sender is not a host of the POP. The frame is passed to the stack."""
    tunnel_bad_cookie: Final[int]
    """A tunnel packet with a wrong authentication cookie. The frame is passed to the stack."""
    tunnel_malformed: Final[int]
    """A tunnel packet that is malformed or has another format. The frame is passed to the stack."""
    tunnel_no_service: Final[int]
    """A tunnel packet whose inner destination is not a service.

    The frame is passed to the stack.
    """
    tunnel_ecn_dropped: Final[int]
    """A congestion-marked tunnel packet whose payload lacks ECN. The frame is dropped."""
    probe_answered: Final[int]
    """A probe or socket query that this host answered. The frame is sent."""
    path_probed: Final[int]
    """A probe with which another host tests the tunnel and its MTU. The frame is dropped."""
    observed_stray: Final[int]
    """A packet that would be forwarded, but observe mode is on.

    The frame is passed to the stack.
    """
    observed_miss: Final[int]
    """A packet that would go to all hosts, but observe mode is on.

    The frame is passed to the stack.
    """
    observed_icmp: Final[int]
    """An ICMP error that would be forwarded, but observe mode is on.

    The frame is passed to the stack.
    """
    observed_drop: Final[int]
    """A packet that would be dropped, but observe mode is on. The frame is passed to the stack."""
    socket_events_lost: Final[int]
    """Socket events lost to a full ring buffer. Sockets are rescanned.

    This counter is not a verdict.
    """
    packet_events_lost: Final[int]
    """Packet events that were lost because a ring buffer was full.

    This counter is not a verdict.
    """
    socket_events: Final[int]
    """Service sockets that opened or closed on this host. This counter is not a verdict."""
    handed_over: Final[int]
    """Frames that the XDP program redirected to an AF_XDP loop. This counter is not a verdict."""
    loop_behind: Final[int]
    """Frames that XDP sent itself because the AF_XDP loop was stopped or busy.

    This counter is not a verdict.
    """
    flood_copies: Final[int]
    """Unicast packets sent to hosts that multicast does not reach.

    This counter is not a verdict.
    """
    segmented: Final[int]
    """Merged packets that were segmented for the tunnel. This counter is not a verdict."""
    fragments_sent: Final[int]
    """Fragments that the AF_XDP loops sent. This counter is not a verdict."""
    fragments_lost: Final[int]
    """Fragments that an AF_XDP loop could not send. This counter is not a verdict."""
    flood_copies_lost: Final[int]
    """Unicast copies of a packet for all hosts that could not be sent.

    This counter is not a verdict.
    """
    tx_refused: Final[int]
    """Frames that were not sent because their AF_XDP descriptor was invalid.

    This counter is not a verdict.
    """
    odd_events_lost: Final[int]
    """History events that were lost because a ring or map was full.

    This counter is not a verdict.
    """
    filter_missed: Final[int]
    """Packets that showed that the tc ingress filter is not reached.

    This counter is not a verdict.
    """
