# SPDX-License-Identifier: BSD-2-Clause
"""Explains a frame's verdict by putting each of the forwarder's steps into words."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address
from typing import Final, Literal, NamedTuple, cast

from pyxdp_gossip import _native
from pyxdp_gossip.forward.encapsulation import ENCAPSULATIONS
from pyxdp_gossip.forward.stats import SENTENCES, VERDICTS
from pyxdp_gossip.session import PROTOCOLS, Address, Session, address_of, unpacked16

Action = Literal["pass", "drop", "tx"]

FORMATS: Final = {form.number: name for name, form in ENCAPSULATIONS.items()}
TCP_FLAGS: Final = "FSRPAUEC"
"""The letters of the TCP flags, from the lowest bit up: FIN, SYN, RST, PSH, ACK, URG, ECE, CWR."""


class Wording(NamedTuple):
    """The text of one step.

    The answer may contain the placeholders {value}, {bound}, {format} and {sender}.
    csrc/forward/explain.h documents what the placeholders mean in each step.
    """

    question: str
    answer: str
    reason: str


TUNNEL: Final = "Is it a tunnel packet for this host?"
SENDER: Final = "Is its sender an active host?"
COOKIE: Final = "Does its cookie match?"
FORMAT: Final = "Is it written as this POP does?"
PURPOSE: Final = "What is it sent for?"
INNER: Final = "Can the packet inside be read?"
READ: Final = "Can the frame be read?"
SERVICE: Final = "Is its destination a service?"
FORWARDS: Final = "Does the service forward?"
KIND: Final = "What kind of packet is it?"
TABLE: Final = "Whose session is it by the table?"
KERNEL: Final = "Does this host's kernel know the session?"
ID: Final = "Whose connection is it by its QUIC connection id?"
HEADERS: Final = "Which headers lead to the owner?"
FLOOD: Final = "Which headers lead to all hosts?"
SIZE: Final = "Does it fit with the outer headers?"
HOP: Final = "Was it sent to a wrong host before?"
WANTED: Final = "Does this host serve new connections?"
TAKER: Final = "Which other host gets the connection?"
ECN: Final = "What becomes of the ECN mark?"
ELSEWHERE: Final = "Another host should serve the connection."

WORDINGS: Final[Mapping[str, Wording]] = {
    "tunnel": Wording(
        TUNNEL, "Yes, {format} from {sender}.", "Another host of the POP may have sent it here."
    ),
    "tunnel_cut": Wording(FORMAT, "Its headers are cut.", "There is nothing to check."),
    "sender": Wording(SENDER, "Yes, host {value}.", "Only hosts of the POP may send here."),
    "no_sender": Wording(SENDER, "No.", "Only hosts of the POP may send here."),
    "cookie": Wording(COOKIE, "Yes.", "An address can be forged, the cookie not."),
    "cookie_no_room": Wording(
        COOKIE, "The format has no room for one.", "The outer source must do."
    ),
    "wrong_cookie": Wording(
        COOKIE, "No.", "It is of neither the present nor the previous key, or of another direction."
    ),
    "sound": Wording(FORMAT, "Yes.", "Nothing of it must be guessed."),
    "unsound": Wording(FORMAT, "No.", "What would have to be guessed is not read."),
    "probe_to_group": Wording(
        FORMAT, "It is a probe to the flood group.", "A group cannot be the source of an answer."
    ),
    "probe": Wording(
        PURPOSE,
        "It asks whether this host lives.",
        "It is answered, also while the agent is down.",
    ),
    "probe_malformed": Wording(
        PURPOSE,
        "It asks whether this host lives, in another length.",
        "What would have to be guessed is not answered.",
    ),
    "path_probe": Wording(
        PURPOSE,
        "It shows what size the way between the two hosts carries.",
        "This host's agent tells its sender which of these probes do not come.",
    ),
    "question": Wording(
        PURPOSE,
        "It asks whether this host's kernel knows a session.",
        "It is answered, also while the agent is down.",
    ),
    "question_refused": Wording(
        PURPOSE,
        "It asks for a session that cannot be read, or of no service of this host.",
        "What would have to be guessed is not answered.",
    ),
    "flooded": Wording(
        PURPOSE,
        "It is a flood of host {value}.",
        "The one host whose kernel knows the session takes it; a flood is never sent on.",
    ),
    "relayed": Wording(
        PURPOSE,
        "Host {value} could not flood it.",
        "This host floods it for the sender, unless its kernel knows the session.",
    ),
    "sent_here": Wording(
        PURPOSE, "By host {value} it is this host's.", "The sender's table may be wrong."
    ),
    "handed_here": Wording(
        PURPOSE,
        "Host {value} has handed its connection to this host.",
        "If this host cannot serve a new connection, it returns the packet.",
    ),
    "returned_here": Wording(
        PURPOSE,
        "Host {value} has returned it.",
        "It goes to the local stack, unless a running host has another taker to try.",
    ),
    "inner_unread": Wording(INNER, "No.", "A host of the POP would not send it."),
    "inner_fragment": Wording(
        INNER,
        "It is a later fragment.",
        "It has no ports; a running host delivers it if it delivered its first one.",
    ),
    "inner_error": Wording(
        INNER,
        "It is an ICMP error that quotes IP protocol {value}.",
        "It is for the host that owns the session of the quoted packet.",
    ),
    "inner_parsed": Wording(
        INNER, "Yes: IP protocol {value}, {bound} bytes.", "Addresses and ports name its session."
    ),
    "inner_no_service": Wording(SERVICE, "No.", "The tunnel is no way around the router."),
    "not_ip": Wording(
        READ, "It is neither IPv4 nor IPv6.", "ARP, LLDP and the like are not ours."
    ),
    "truncated": Wording(
        READ, "It is cut.", "Without ports there is no session; the stack judges by itself."
    ),
    "bad_header": Wording(
        READ,
        "A length in its headers is impossible.",
        "Without ports there is no session; the stack judges by itself.",
    ),
    "not_transport": Wording(
        READ,
        "It is neither TCP nor UDP, or has too many extension headers.",
        "Without ports there is no session; the stack judges by itself.",
    ),
    "fragment": Wording(
        READ, "It is a later fragment.", "It has no ports; a running host sends it after its first."
    ),
    "tiny_fragment": Wording(
        READ,
        "It is a first fragment that ends before its ports do.",
        "No stack sends it; put together, it could be a segment of a session elsewhere.",
    ),
    "echo": Wording(READ, "It is a ping.", "Each host answers for itself."),
    "icmp": Wording(
        READ, "It is ICMP that quotes no TCP and no UDP of the VIP.", "It is of no session."
    ),
    "icmp_error": Wording(
        READ,
        "It is an ICMP error that quotes IP protocol {value}.",
        "It is for the host that owns the session of the quoted packet.",
    ),
    "parsed": Wording(
        READ, "Yes: IP protocol {value}, {bound} bytes.", "Addresses and ports name its session."
    ),
    "no_service": Wording(SERVICE, "No.", "What is no service is not ours to redirect."),
    "service": Wording(SERVICE, "Yes, slot {value}.", "The POP answers for it on every host."),
    "no_flags": Wording(
        KIND,
        "TCP with none of SYN, ACK and RST.",
        "No stack sends it; it proves nothing about a session.",
    ),
    "flooded_syn": Wording(
        KIND, "A SYN.", "A flood never opens a session, or every host would."
    ),
    "opens": Wording(KIND, "A SYN.", "It opens a session, unless one lives already."),
    "segment": Wording(
        KIND, "A segment of a session.", "A stack that does not know it could only reset it."
    ),
    "datagram": Wording(
        KIND, "UDP.", "If it is of no session, it may open one: an unconnected socket cannot tell."
    ),
    "goes_on": Wording(
        KIND,
        "QUIC of a connection that a server has answered.",
        "A server that does not know it could only reset it.",
    ),
    "absent": Wording(
        TABLE, "It is not in the table.", "No host claimed it, or its owner is not active."
    ),
    "unowned": Wording(
        TABLE,
        "It is marked as unowned.",
        "No host has the session, so the local stack may answer.",
    ),
    "own": Wording(TABLE, "This host's, {value}.", "Its socket should be here."),
    "other": Wording(TABLE, "Host {value}'s.", "It goes to its owner, unless it is here by now."),
    "other_closed": Wording(
        TABLE, "Host {value}'s, and closed.", "Its client uses the port again: a new session."
    ),
    "kernel_not_asked": Wording(
        KERNEL,
        "It was not asked; taken as no.",
        "The forwarder gets only what the XDP program has asked about already.",
    ),
    "kernel_assumed": Wording(
        KERNEL,
        "It was not asked; taken as yes, as the table says.",
        "Without a kernel, what the table says of this host's own sessions is believed.",
    ),
    "kernel_knows": Wording(
        KERNEL, "Yes.", "The socket is the truth: a stale entry must not steal a live session."
    ),
    "kernel_unknown": Wording(
        KERNEL, "No.", "A packet of a live session is never passed to a stack that lacks it."
    ),
    "hop_before": Wording(HOP, "Yes.", "It is dropped: no packet may circle."),
    "first_hop": Wording(HOP, "No.", "It is flooded, once."),
    "id_other": Wording(
        ID, "Host {value}'s.", "The client's address changed, or no host claimed the session."
    ),
    "id_here": Wording(ID, "This host's, {value}.", "Its server knows the id."),
    "id_no_way": Wording(
        ID,
        "Host {value}'s, which is not active, or has no template.",
        "There is no way to its owner: the table's word holds.",
    ),
    "id_nobody": Wording(
        ID, "It names no host.", "A new connection, or another layout: the table's word holds."
    ),
    "wanted": Wording(WANTED, "Yes.", "The local stack gets the connection."),
    "refused_off": Wording(
        WANTED, "Not those of other hosts: `hand_off` is off.", "The packet is returned."
    ),
    "refused_draining": Wording(WANTED, "No, it is draining.", ELSEWHERE),
    "refused_check": Wording(WANTED, "No, the service's health check fails.", ELSEWHERE),
    "refused_no_vip": Wording(WANTED, "No, the VIP is not local.", ELSEWHERE),
    "refused_no_listener": Wording(WANTED, "No, the service has no listener.", ELSEWHERE),
    "refused_busy": Wording(WANTED, "No, the listener's accept queue is long.", ELSEWHERE),
    "exempt": Wording(
        TAKER, "None: the client is exempt.", "A health checker must see this host's own state."
    ),
    "no_taker": Wording(
        TAKER, "None offers the service.", "The local stack gets it, as without pyxdp-gossip."
    ),
    "taker": Wording(
        TAKER, "Host {value}.", "The flow's hash chooses among the hosts that offer the service."
    ),
    "owner_headers": Wording(
        HEADERS, "Template {value}.", "The owner's kernel decides what becomes of it."
    ),
    "owner_no_headers": Wording(
        HEADERS,
        "None: there is no way to the owner.",
        "A SYN is passed, since a flooded one is dropped everywhere; the rest is flooded.",
    ),
    "owner_empty_headers": Wording(
        HEADERS, "Template {value}, which is empty.", "It is dropped: there is no way to the owner."
    ),
    "flood_headers": Wording(
        FLOOD,
        "Template {value}, the flood group's; without a group, the first host's.",
        "The one host whose kernel knows the session takes it, the others drop it.",
    ),
    "flood_no_headers": Wording(
        FLOOD, "None is set.", "It is dropped: the stack could only reset the session."
    ),
    "fits": Wording(SIZE, "{value} bytes, the path takes {bound}.", "It is sent."),
    "fragmented": Wording(
        SIZE,
        "{value} bytes, the path takes {bound}.",
        "It is sent in fragments, which the owner's kernel puts together.",
    ),
    "too_big": Wording(
        SIZE,
        "{value} bytes, the path takes {bound}.",
        "It would vanish on the way: its sender is told, if it may be; else it is only counted.",
    ),
    "no_checksum": Wording(
        SIZE,
        "There is no checksum to derive the outer one from.",
        "UDP over IPv6 carries one, and the packet inside has none that covers it.",
    ),
    "no_headroom": Wording(
        SIZE, "There is no room in front of the frame.", "The driver's doing; counted."
    ),
    "observes": Wording(
        FORWARDS,
        "No, it only observes.",
        "What would be done is counted, and the packet is passed as without pyxdp-gossip.",
    ),
    "ecn_kept": Wording(
        ECN, "It stays {value}.", "The packet inside is stripped and passed, as it was sent."
    ),
    "ecn_changed": Wording(
        ECN,
        "It was {bound} and becomes {value}.",
        "The outer one is not lost (RFC 6040); the packet inside is stripped and passed.",
    ),
    "ecn_lost": Wording(
        ECN,
        "Congestion is marked outside, and inside there is no ECN.",
        "It is dropped (RFC 6040): its sender would never learn of the congestion.",
    ),
}  # fmt: skip
"""Maps each step's name to its text. The steps are the rows of docs/decision-table.md."""

STEP_NO_SOCKET_LOOKUP: Final = "kernel_not_asked"


@dataclass(frozen=True, slots=True)
class Step:
    """One check that the forwarder made on a frame.

    Attributes:
        name: a stable identifier of the result, for programs (csrc/forward/explain.h).
        question: the check, worded as a question.
        answer: the result of the check.
        reason: why the result matters, from docs/decision-table.md.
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
    frame: bytes, forwarder: _native.Forwarder, *, kernel_knows: bool | None = None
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

    Source: docs/decision-table.md.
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
