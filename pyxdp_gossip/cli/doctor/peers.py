# SPDX-License-Identifier: BSD-2-Clause
"""Implements the `doctor` check of the other hosts: their replies, keys, clocks and path MTUs."""

from __future__ import annotations

import os
import random
import select
import time
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass, field
from typing import Final

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.agent.health.pop_checks import CLOCK_SKEW_MAX_MS
from pyxdp_gossip.agent.network.gossip_socket import GossipSocket
from pyxdp_gossip.agent.problems import NO_SERVICES, REFUSALS, Severity, kind_of
from pyxdp_gossip.api.client import AgentError, read_status
from pyxdp_gossip.api.status import (
    Status,
)
from pyxdp_gossip.cli.doctor.finding import CheckContext, Finding, State
from pyxdp_gossip.cli.doctor.mtu_probe import probe_mtu
from pyxdp_gossip.cli.doctor.network import agent_runs
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.config.host import HOST_ID_MAX
from pyxdp_gossip.errors import HostError, PeerError
from pyxdp_gossip.forward.encapsulation import CLIENT_MTU, overhead
from pyxdp_gossip.gossip.sealing import Envelope
from pyxdp_gossip.gossip.wire.codec import encode_message
from pyxdp_gossip.gossip.wire.header import DatagramType
from pyxdp_gossip.gossip.wire.messages import Heartbeat, Hello, HostReport, HostState, Welcome
from pyxdp_gossip.units import NS_PER_MS

TIMEOUT_S: Final = 2.0
RETRANSMIT_INTERVAL_S: Final = 0.3
LATE_REPLY_WAIT_S: Final = 0.6
"""How long to wait for the other hosts' replies after the first reply has arrived.

A host's reply can be delayed while that host is sending a burst.
"""
PROBE_HOST_IDS: Final = range(HOST_ID_MAX - 4999, HOST_ID_MAX + 1)


@dataclass(slots=True)
class PeerReply:
    """Data received from one host. `answered` is set if the host replied to the HELLO."""

    address: str
    key: int
    answered: bool = False
    clock_ms: int | None = None


@dataclass(slots=True)
class PeerReplies:
    """The data received from all hosts."""

    hosts: dict[int, PeerReply] = field(default_factory=dict)
    refused: dict[str, str] = field(default_factory=dict)
    """Maps a host's address to the reason why its datagrams were rejected."""


def others(context: CheckContext) -> Iterator[Finding]:
    """Checks the other hosts.

    If an agent runs here, the check uses the agent's status. Otherwise the check sends a HELLO like
    a starting agent, but does not join the POP.
    """
    config, own, link = context.config, context.address, context.link
    if config is None or own is None or link is None or context.key_problem:
        return
    try:
        status = read_status(config.control_socket)
    except (HostError, AgentError):
        if not link.up:
            return
        if agent_runs(config.dataplane.pins):
            yield _silent_agent(config)
            return
        try:
            replies = _query_peers(config, own, context.members.addresses)
        except HostError as error:
            yield _failed_query(error)
            return
    else:
        replies = _replies_from_status(status)
        yield from _agent_problems(config, status)
    yield from _refusals(replies)
    for host, reply in sorted(replies.hosts.items()):
        yield _evaluate_peer(config, host, reply, link.vrf, link.mtu, own)
    replied = {reply.address for reply in replies.hosts.values()} | set(replies.refused)
    if silent := _silent_members(config, context.members.addresses, {*replied, str(own)}):
        yield silent
    elif not replied:
        yield _no_reply(config)


def _silent_agent(config: Config) -> Finding:
    text = f"this host's agent is running, but does not answer at {config.control_socket}"
    return Finding("others", "problem", text, "restart the agent")


def _failed_query(error: HostError) -> Finding:
    text, _, remedy = str(error).partition("; ")
    return Finding("others", "problem", text, remedy)


def _agent_problems(config: Config, status: Status) -> Iterator[Finding]:
    """Yields this host's problems. Only peers see some, such as packets that do not arrive."""
    for problem in status["pop_problems"]:
        if problem in status["problems"] or problem["host"] == config.host.id:
            kind = kind_of(problem["code"])
            state: State = "problem" if kind and kind.severity is Severity.ERROR else "warning"
            if kind is not NO_SERVICES or config.services:  # Otherwise `services` reports it.
                yield Finding("agent says", state, problem["text"], problem["remedy"])


def _refusals(replies: PeerReplies) -> Iterator[Finding]:
    for address, reason in replies.refused.items():
        yield Finding.of("others", "problem", REFUSALS[reason].describe(address=address))


def _silent_members(
    config: Config, members: tuple[Address, ...], alive: set[str]
) -> Finding | None:
    silent = [address for address in map(str, members) if address not in alive]
    # Beside a group, the members only help to find the others, and may have been retired.
    if not silent or config.gossip.group:
        return None
    remedy = (
        "check that the agent runs there with the same key file, and that no firewall blocks "
        f"UDP port {config.gossip.port}"
    )
    return Finding("others", "warning", f"{', '.join(silent)} did not answer", remedy)


def _no_reply(config: Config) -> Finding:
    gossip, text = config.gossip, "no other host answered"
    if gossip.expect == 1:
        return Finding("others", "ok", f"{text}, which matches [gossip] expect = 1")
    remedy = f"if other agents are running, check that no firewall blocks UDP port {gossip.port}"
    if gossip.group:
        remedy += (
            f", and that the network forwards multicast ({gossip.group}) or "
            "[gossip] members lists one of them"
        )
    return Finding("others", "warning", text, remedy)


def _replies_from_status(status: Status) -> PeerReplies:
    """Extracts the alive and draining members from the agent's status."""
    return PeerReplies({
        member["host"]: PeerReply(
            member["address"], member["key"], answered=True, clock_ms=member["clock_ms"]
        )
        for member in status["members"]
        if member["state"] in ("alive", "draining")
    })  # fmt: skip


def _evaluate_peer(
    config: Config, host: int, reply: PeerReply, vrf: int, mtu: int, own: Address
) -> Finding:
    name = f"host {host} at {reply.address}"
    port = config.gossip.port
    if host == config.host.id:
        return Finding(
            "others", "problem", f"{name} has this host's id", "give each host its own [host] id"
        )
    if not reply.answered:
        remedy = (
            f"allow UDP port {port} from this host to that host, and use the same key file on both"
        )
        return Finding(
            "others", "problem", f"{name} sends gossip, but does not answer this host", remedy
        )
    summary = f"{name} answers" + (f", key {reply.key}" if reply.key else "")
    if reply.clock_ms is not None:
        summary += (
            f", its clock is {abs(reply.clock_ms)} ms {'ahead' if reply.clock_ms > 0 else 'behind'}"
        )
        if abs(reply.clock_ms) > CLOCK_SKEW_MAX_MS:
            return Finding("others", "warning", summary, "run an NTP client on both hosts")
    largest = CLIENT_MTU + overhead(config.dataplane.encapsulation, own.version)
    lost = probe_mtu(own, reply.address, min(mtu, largest), vrf)
    if lost:
        text = f"{summary}; packets of {lost} bytes do not reach it"
        device = config.host.interface
        remedy = (
            f"raise the MTU of the devices between the hosts to match {device}; see "
            "docs/reference/hosts.md"
        )
        return Finding("others", "warning", text, remedy)
    return Finding("others", "ok", summary)


def _query_peers(config: Config, own: Address, members: tuple[Address, ...]) -> PeerReplies:
    """Sends HELLO messages and collects the replies.

    Raises:
        HostError: The gossip port cannot be opened.
    """
    gossip = config.gossip
    # The probe uses a host id that is unlikely to be taken. Its incarnation is older than any real
    # incarnation, so the probe cannot displace a host that happens to have the same id.
    probe_id = random.choice(PROBE_HOST_IDS)
    envelope = Envelope(
        probe_id,
        int(time.time()),
        int.from_bytes(os.urandom(8), "big"),
        site=gossip.site,
        keys=gossip.keys,
        cipher=gossip.cipher,
        group=gossip.group,
    )
    hello = Hello(random.getrandbits(32), pull=False)
    heartbeat = Heartbeat(HostState.JOINING, config.dataplane.tunnel_port, 0, own)
    payload = encode_message(heartbeat) + encode_message(hello)
    replies = PeerReplies()
    with ExitStack() as stack:
        opened = GossipSocket(config.host.interface, own, gossip.group, gossip.port)
        socket = stack.enter_context(opened)
        # With a group, the members are greeted, so that those of another POP ignore the probe.
        greeted = set(members) - {own} if gossip.group else set()
        socket.set_destinations(() if greeted else members)
        deadline = time.monotonic() + TIMEOUT_S
        next_at = 0.0
        while (now := time.monotonic()) < deadline:
            if now >= next_at:
                socket.send(None, envelope.seal(DatagramType.MEMBERSHIP, payload))
                for member in greeted:
                    greeting = envelope.seal(DatagramType.GREETING, payload)
                    socket.send((str(member), gossip.port), greeting)
                next_at = now + RETRANSMIT_INTERVAL_S
            if not select.select(socket.filenos, (), (), min(next_at, deadline) - now)[0]:
                continue
            for data, (address, _) in socket.receive(64):
                if _on_datagram(replies, envelope, data, address, hello):
                    deadline = min(deadline, time.monotonic() + LATE_REPLY_WAIT_S)
    return replies


def _on_datagram(
    replies: PeerReplies, envelope: Envelope, data: bytes, address: str, hello: Hello
) -> bool:
    """Records one received datagram, and returns whether it is the first reply from its host."""
    try:
        header, messages = envelope.read(data)
    except PeerError as error:
        if error.reason in REFUSALS:
            replies.refused[address] = error.reason
        return False
    reply = replies.hosts.setdefault(header.sender, PeerReply(address, header.key_id))
    answered_before = reply.answered
    for message in messages:
        if isinstance(message, HostReport):
            reply.clock_ms = message.wall_ms - time.time_ns() // NS_PER_MS
        elif isinstance(message, Welcome) and message.request == hello.request:
            reply.answered = True
    return reply.answered and not answered_before
