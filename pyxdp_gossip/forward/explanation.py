# SPDX-License-Identifier: BSD-2-Clause
"""Explains a frame's verdict by putting each of the forwarder's steps into words."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address
from typing import TYPE_CHECKING, Final, Literal, NamedTuple, cast

from pyxdp_gossip import _native
from pyxdp_gossip.addresses import Address, address_of, unpacked16
from pyxdp_gossip.forward.encapsulation import ENCAPSULATIONS
from pyxdp_gossip.forward.stats import SENTENCES, VERDICTS
from pyxdp_gossip.session import PROTOCOLS, Session

if TYPE_CHECKING:
    from typing_extensions import Buffer

Action = Literal["pass", "drop", "tx"]

FORMATS: Final = {form.number: name for name, form in ENCAPSULATIONS.items()}
TCP_FLAGS: Final = "FSRPAUEC"
"""The letters of the TCP flags, from the lowest bit up: FIN, SYN, RST, PSH, ACK, URG, ECE, CWR."""


class Wording(NamedTuple):
    """The text of one step.

    The answer may contain the placeholders {value}, {bound}, {format} and {sender}.
    csrc/forward/steps.h documents what the placeholders mean in each step.
    """

    question: str
    answer: str
    reason: str


TUNNEL: Final = "Is it a tunnel packet for this host?"
SENDER: Final = "Is the sender a known host?"
COOKIE: Final = "Is the authentication cookie correct?"
FORMAT: Final = "Is the tunnel header valid?"
PURPOSE: Final = "Why was it sent here?"
INNER: Final = "Can the inner packet be parsed?"
READ: Final = "Can the frame be parsed?"
SERVICE: Final = "Is the destination a configured service?"
FORWARDS: Final = "Is forwarding enabled for the service?"
KIND: Final = "What kind of packet is it?"
TABLE: Final = "Which host does the session table list as the owner?"
KERNEL: Final = "Does this host have a socket for the session?"
ID: Final = "Which host does the QUIC connection id name?"
HEADERS: Final = "Is there a tunnel to the destination host?"
FLOOD: Final = "Can the packet be sent to all other hosts?"
SIZE: Final = "Does it fit into the tunnel?"
HOP: Final = "Was the packet misdirected before it came here?"
WANTED: Final = "Does this host accept new connections?"
TAKER: Final = "Which other host gets the connection?"
ECN: Final = "What happens to the ECN field?"
ELSEWHERE: Final = "Another host should serve the connection."
HOSTS_ONLY: Final = "Tunnel packets are accepted only from hosts of the POP."
ANSWERED: Final = "The XDP program replies, even while the agent is down."
NOT_ANSWERED: Final = "It is not answered."
NO_PORTS: Final = "The packet's session cannot be identified, so the local stack gets the packet."
BY_PORTS: Final = "Its addresses and ports identify the session."
BY_QUOTE: Final = "The error belongs to the session of the packet that caused it."
BY_TABLE: Final = "The session table decides instead."

WORDINGS: Final[Mapping[str, Wording]] = {
    "tunnel": Wording(
        TUNNEL, "Yes, {format} from {sender}.", "The packet is validated before decapsulation."
    ),
    "tunnel_cut": Wording(FORMAT, "No, it is truncated.", "The packet is not decapsulated."),
    "sender": Wording(SENDER, "Yes, host {value}.", HOSTS_ONLY),
    "no_sender": Wording(SENDER, "No.", HOSTS_ONLY),
    "cookie": Wording(COOKIE, "Yes.", "The cookie protects against forged source addresses."),
    "cookie_no_room": Wording(
        COOKIE, "This tunnel format has no cookie.", "Only the source address is checked."
    ),
    "wrong_cookie": Wording(
        COOKIE,
        "No.",
        "The cookie was made with neither the current nor the previous key, or for other "
        "addresses.",
    ),
    "sound": Wording(FORMAT, "Yes.", "It has the format that this POP uses."),
    "unsound": Wording(FORMAT, "No.", "It is malformed, or the sender uses other tunnel settings."),
    "probe_to_group": Wording(
        FORMAT,
        "No, the packet is a probe that was sent to all hosts.",
        "Probes must be sent to a single host.",
    ),
    "probe": Wording(PURPOSE, "It is a liveness probe.", ANSWERED),
    "probe_malformed": Wording(
        PURPOSE, "It is a liveness probe with a wrong length.", NOT_ANSWERED
    ),
    "path_probe": Wording(
        PURPOSE,
        "It is a path probe, which tests the tunnel and its MTU.",
        "If such probes stop arriving, this host's agent notifies their sender.",
    ),
    "question": Wording(
        PURPOSE, "The sender is checking whether this host has a socket for a session.", ANSWERED
    ),
    "question_refused": Wording(
        PURPOSE, "It is a socket query that is malformed or names an unknown service.", NOT_ANSWERED
    ),
    "flooded": Wording(
        PURPOSE,
        "Host {value} sent the packet to all hosts to find the session's owner.",
        "Only the host with the session's socket accepts the packet. No host forwards it again.",
    ),
    "relayed": Wording(
        PURPOSE,
        "Host {value} could not send the packet to all hosts itself.",
        "This host sends the packet to all hosts, unless the session is local.",
    ),
    "sent_here": Wording(
        PURPOSE,
        "The session table of host {value} lists this host as the owner.",
        "That table may be out of date.",
    ),
    "handed_here": Wording(
        PURPOSE,
        "Host {value} handed off a new connection to this host.",
        "The packet is sent back if this host does not accept new connections.",
    ),
    "returned_here": Wording(
        PURPOSE,
        "Host {value} refused the packet and sent it back.",
        "The local stack gets the packet. A running host may hand it off to another host instead, "
        "which `explain` does not predict.",
    ),
    "inner_unread": Wording(INNER, "No.", "Hosts of the POP do not send such packets."),
    "inner_fragment": Wording(
        INNER,
        "It is a non-first fragment, so it has no ports.",
        "On a running host, this fragment is delivered only if the first fragment was. `explain` "
        "does not track fragments.",
    ),
    "inner_error": Wording(INNER, "Yes: an ICMP error about IP protocol {value}.", BY_QUOTE),
    "inner_parsed": Wording(INNER, "Yes: IP protocol {value}, {bound} bytes.", BY_PORTS),
    "inner_no_service": Wording(
        SERVICE, "No.", "Only packets for a service are accepted from the tunnel."
    ),
    "not_ip": Wording(
        READ,
        "No, it is neither IPv4 nor IPv6.",
        "The local stack handles ARP, LLDP and other protocols.",
    ),
    "truncated": Wording(READ, "No, it is truncated.", NO_PORTS),
    "bad_header": Wording(READ, "No, a length field in its headers is invalid.", NO_PORTS),
    "not_transport": Wording(
        READ, "No, it is neither TCP nor UDP, or has too many IPv6 extension headers.", NO_PORTS
    ),
    "fragment": Wording(
        READ,
        "It is a non-first fragment, so it has no ports.",
        "On a running host, this fragment goes to the same host as the first fragment. `explain` "
        "does not track fragments.",
    ),
    "tiny_fragment": Wording(
        READ,
        "No, it is a first fragment that is too short to hold the ports.",
        "The fragment is dropped, because the reassembled packet could belong to another host's "
        "session.",
    ),
    "echo": Wording(READ, "Yes, it is a ping.", "Each host replies to pings itself."),
    "icmp": Wording(
        READ,
        "It is an ICMP message, but not an error about a TCP or UDP packet that the VIP sent.",
        "It belongs to no session.",
    ),
    "icmp_error": Wording(READ, "Yes: an ICMP error about IP protocol {value}.", BY_QUOTE),
    "parsed": Wording(READ, "Yes: IP protocol {value}, {bound} bytes.", BY_PORTS),
    "no_service": Wording(SERVICE, "No.", "Only packets for a service are forwarded."),
    "service": Wording(
        SERVICE, "Yes, the service in slot {value}.", "Its sessions may be on any host of the POP."
    ),
    "no_flags": Wording(
        KIND, "A TCP segment without a SYN, ACK or RST flag.", "No TCP stack sends such a segment."
    ),
    "flooded_syn": Wording(
        KIND,
        "A SYN.",
        "Another host sent this SYN to all hosts. Each drops it, because otherwise all would open "
        "the connection. The client retransmits the SYN.",
    ),
    "syn_for_program": Wording(KIND, "A SYN.", "This forwarder leaves every SYN to its program."),
    "opens": Wording(
        KIND,
        "A SYN.",
        "A SYN opens a new session, unless a session with these addresses and ports exists.",
    ),
    "segment": Wording(
        KIND,
        "A TCP segment of an existing connection.",
        "A host that has no socket for the connection would reply with a reset.",
    ),
    "datagram": Wording(
        KIND, "A UDP datagram.", "A datagram that matches no known session may open a new session."
    ),
    "goes_on": Wording(
        KIND,
        "A QUIC packet of an existing connection.",
        "A server that does not have the connection might reset it.",
    ),
    "absent": Wording(
        TABLE, "None.", "No host has claimed the session, or its owner is no longer active."
    ),
    "unowned": Wording(
        TABLE,
        "No host: the table marks the session as having no owner.",
        "The local stack handles it.",
    ),
    "own": Wording(TABLE, "This host (host {value}).", "The session should be local."),
    "other": Wording(
        TABLE,
        "Host {value}.",
        "The packet is forwarded to the owner, unless this host has a socket for the session.",
    ),
    "other_closed": Wording(
        TABLE,
        "The table lists host {value}, but marks that session as closed.",
        "The client is reusing its port for a new session.",
    ),
    "kernel_not_asked": Wording(
        KERNEL, "This host is assumed to have no socket.", "The kernel's sockets were not checked."
    ),
    "kernel_assumed": Wording(
        KERNEL,
        "This host is assumed to have a socket, because the session table lists it as the owner.",
        "The kernel's sockets were not checked.",
    ),
    "kernel_knows": Wording(
        KERNEL, "Yes.", "A local socket takes precedence over the session table."
    ),
    "kernel_unknown": Wording(KERNEL, "No.", "Another host may have the session."),
    "hop_before": Wording(HOP, "Yes.", "It is dropped to prevent a forwarding loop."),
    "first_hop": Wording(HOP, "No.", "The packet is sent to all hosts once, to find the owner."),
    "id_other": Wording(
        ID, "Host {value}.", "The connection id takes precedence over the session table."
    ),
    "id_here": Wording(
        ID, "This host (host {value}).", "The QUIC server on this host issued the connection id."
    ),
    "id_no_way": Wording(
        ID, "The id names host {value}, but that host is inactive or unreachable.", BY_TABLE
    ),
    "id_nobody": Wording(
        ID,
        "The id names no host: either the connection is new, or the id matches no [[quic]] layout.",
        BY_TABLE,
    ),
    "wanted": Wording(WANTED, "Yes.", "The local stack gets the connection."),
    "refused_off": Wording(
        WANTED,
        "This host accepts no connections from other hosts, because `hand_off` is off.",
        "The packet is sent back.",
    ),
    "refused_draining": Wording(WANTED, "No, it is draining.", ELSEWHERE),
    "refused_check": Wording(WANTED, "No, the service's health check is failing.", ELSEWHERE),
    "refused_no_vip": Wording(WANTED, "No, the VIP is not configured on this host.", ELSEWHERE),
    "refused_no_listener": Wording(WANTED, "No, nothing listens on the service's port.", ELSEWHERE),
    "refused_busy": Wording(WANTED, "No, the proxy has stopped accepting connections.", ELSEWHERE),
    "exempt": Wording(
        TAKER,
        "No other host gets it, because the client is listed in `hand_off_exempt`.",
        "Health checks must test this host, so they are never handed off.",
    ),
    "new_quic": Wording(
        "Does the packet open a QUIC connection?",
        "Yes, it is an Initial.",
        "The connection is new, whoever had its address and port before.",
    ),
    "no_taker": Wording(
        TAKER,
        "No other host is available for this service.",
        "The local stack gets the connection, as it would without pyxdp-gossip.",
    ),
    "taker": Wording(
        TAKER,
        "Host {value}.",
        "The host is chosen by a hash of the flow, from the hosts that offer the service.",
    ),
    "owner_headers": Wording(
        HEADERS, "Yes, with header template {value}.", "The packet is encapsulated for that host."
    ),
    "owner_no_headers": Wording(
        HEADERS,
        "No, the owner is unreachable.",
        "A SYN goes to the local stack. Any other packet is handled as if its owner were unknown.",
    ),
    "owner_empty_headers": Wording(
        HEADERS, "No, header template {value} is empty.", "The packet is dropped."
    ),
    "flood_headers": Wording(
        FLOOD,
        "Yes, with header template {value}.",
        "The host with the session's socket accepts the packet, and the other hosts drop it.",
    ),
    "flood_no_headers": Wording(
        FLOOD,
        "No, this host has neither a multicast group nor a reachable host to send the packet to.",
        "The packet is dropped, because the local stack might reset a connection that is alive on "
        "another host.",
    ),
    "fits": Wording(
        SIZE,
        "Yes, the packet has {value} bytes with tunnel headers, and the MTU is {bound}.",
        "It is sent.",
    ),
    "fragmented": Wording(
        SIZE,
        "No, the packet has {value} bytes with tunnel headers, but the MTU is {bound}.",
        "It is sent in pieces: shorter segments for TCP, and IP fragments otherwise.",
    ),
    "too_big": Wording(
        SIZE,
        "No, the packet has {value} bytes with tunnel headers, but the MTU is {bound}.",
        "The packet is dropped. Its sender gets an ICMP error, if such an error may be sent.",
    ),
    "no_headroom": Wording(
        SIZE,
        "No, the driver left no room for the tunnel headers in front of the frame.",
        "It is dropped.",
    ),
    "observes": Wording(
        FORWARDS,
        "No, the service is in observe mode.",
        "The packet is counted and passed to the local stack unchanged.",
    ),
    "ecn_kept": Wording(
        ECN, "It stays {value}.", "The packet is decapsulated and passed to the local stack."
    ),
    "ecn_changed": Wording(
        ECN,
        "The ECN field changes from {bound} to {value}, to preserve the outer header's mark (RFC "
        "6040).",
        "The packet is decapsulated and passed to the local stack.",
    ),
    "ecn_lost": Wording(
        ECN,
        "The outer header has a congestion mark, but the inner packet does not support ECN.",
        "The packet is dropped to signal the congestion to its sender (RFC 6040).",
    ),
}
"""Maps each step's name to its text. The steps are the rows of docs/internals/decision-table.md."""

STEP_NO_SOCKET_LOOKUP: Final = "kernel_not_asked"


@dataclass(frozen=True, slots=True)
class Step:
    """One check that the forwarder made on a frame.

    Attributes:
        name: a stable identifier of the result, for programs (csrc/forward/steps.h).
        question: the check, worded as a question.
        answer: the result of the check.
        reason: why the result matters, from docs/internals/decision-table.md.
    """

    name: str
    question: str
    answer: str
    reason: str

    def __str__(self) -> str:
        return f"{self.question} {self.answer} {self.reason}"


@dataclass(frozen=True, slots=True)
class Explanation:
    """The verdict for one frame, and the steps that led to it.

    Attributes:
        ending: the verdict, which is the name of the frame's counter in `Statistics`.
        action: "pass" (to the stack), "drop" or "tx" (send).
        sentence: the description of the verdict.
        steps: the checks and their results, in order.
        session: the session that the packet's addresses and ports identify, even if its destination
            is not a service. For an ICMP error it is the session of the quoted packet. It is None
            if the headers cannot be parsed or a port is 0. For a tunnel packet to this host,
            `session`, `tcp_flags` and `owner` describe the inner packet.
        tcp_flags: the set flags, as letters of FSRPAUEC. It is "" for UDP, for ICMP errors and for
            packets that cannot be parsed.
        owner: the owner's host id in the session table. It is None if the session is not in the
            table, is marked as unowned, or was not looked up.
        output: the bytes of the frame as it is sent or passed. If the frame is dropped, or is sent
            in fragments (`Forwarder.fragments`), `output` is the unchanged input frame.
        sender: the outer source address of a tunnel packet to this host, or None for other frames.
        question: the frame to use for a socket lookup in the kernel. It is the frame itself, or the
            inner packet of a tunnel packet.
    """

    ending: str
    action: Action
    sentence: str
    steps: tuple[Step, ...]
    session: Session | None
    tcp_flags: str
    owner: int | None
    output: bytes
    sender: Address | None
    question: bytes

    def __str__(self) -> str:
        lines = [str(self.session)] if self.session else []
        lines += [f"  {step}" for step in self.steps]
        return "\n".join([*lines, f"{self.action}: {self.ending}. {self.sentence}"])

    @property
    def asks_kernel(self) -> bool:
        """Whether the verdict depends on a socket lookup whose result was not supplied."""
        return any(step.name == STEP_NO_SOCKET_LOOKUP for step in self.steps)


def explain(
    frame: Buffer, forwarder: _native.Forwarder, *, kernel_knows: bool | None = None
) -> Explanation:
    """Explains what a forwarder does with a frame and why.

    The function runs the same C code as the forwarder, but changes no counter.

    Args:
        frame: the frame's bytes, starting at the Ethernet header.
        forwarder: supplies the tables, templates and services, which must not change during the
            call.
        kernel_knows: whether this host's kernel has a socket that matches the packet, as the XDP
            program would determine. None means that no lookup was made, as in `Forwarder.forward`.

    Returns:
        The explanation. Its verdict and output equal those of `Forwarder.forward`, unless
        `kernel_knows` is true.

    Source: docs/internals/decision-table.md.
    """
    verdict, output, packet, found, source, question = _native.explain_steps(
        forwarder, frame, kernel_knows
    )
    sender = unpacked16(source) if source else None
    owners = [value for name, value, _ in found if name in ("own", "other")]
    return Explanation(
        ending=verdict,
        action=cast(Action, VERDICTS[verdict]),
        sentence=SENTENCES[verdict],
        steps=tuple(_step(*step, sender) for step in found),
        session=_session(packet) if packet else None,
        tcp_flags=_flags(packet[5]) if packet else "",
        owner=owners[0] if owners else None,
        output=output,
        sender=sender,
        question=question,
    )


def _step(name: str, value: int, bound: int, sender: Address | None) -> Step:
    wording = WORDINGS[name]
    form = FORMATS.get(value, "") if name == "tunnel" else ""
    answer = wording.answer.format(value=value, bound=bound, format=form, sender=sender)
    return Step(name, wording.question, answer, wording.reason)


def _session(packet: tuple[bytes, int, bytes, int, int, int]) -> Session | None:
    """Returns a parsed packet's session, or None if its addresses and ports form no valid session.

    A session is invalid if a port is 0, or if only one of the two addresses is IPv4-mapped.
    """
    client, client_port, vip, port, protocol, _ = packet
    family = IPv4Address if len(client) == 4 else IPv6Address
    ends = address_of(family(client)), address_of(family(vip))
    if not client_port or not port or ends[0].version != ends[1].version:
        return None
    return Session(ends[0], client_port, ends[1], port, PROTOCOLS[protocol])


def _flags(bits: int) -> str:
    return "".join(letter for bit, letter in enumerate(TCP_FLAGS) if bits & 1 << bit)
