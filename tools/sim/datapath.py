# SPDX-License-Identifier: BSD-2-Clause
"""Models how the XDP program handles a packet, based on the host's session table and sockets."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass

from pyxdp_gossip._native import (
    CLAIM_DELAY_NS,
    HEARTBEAT_LIMIT_NS,
    HOLD,
    PROBED_NS,
    RESET_ON_RETRANSMIT,
)
from pyxdp_gossip.event_records import EventKind, each_key
from tools.sim.host import Host, key_of
from tools.sim.network import RECOVERY_NS, SimulatedNetwork


@dataclass(frozen=True, slots=True)
class PacketOutcome:
    """The result of delivering one packet.

    Attributes:
        host: the host whose stack received the packet, or None.
        path: "local" if the packet stayed on the host, "table" if it was forwarded to the owner in
            the table, "flood" if it was flooded, "detour" if it went through a third host, "over"
            if it was passed to the stack for a reset, or "waits" if it was dropped while its client
            is on hold.
        lost: whether the packet was lost in the network, sent to a host that is down, or refused.
        refused: whether the receiver dropped the packet because it does not consider the sender an
            active member.
    """

    host: int | None
    path: str
    lost: bool = False
    refused: bool = False


@dataclass(slots=True)
class Datapath:
    """Classifies the packets that the router sends to a host, and reports events through `notify`.

    It implements the TCP rows of docs/internals/decision-table.md, without the rate limits.
    """

    hosts: Mapping[int, Host]
    network: SimulatedNetwork
    notify: Callable[[Host, EventKind, int, int], None]
    clock: Callable[[], int]
    grace_period_ns: int

    def arrive(
        self, host: Host, client: int, *, syn: bool, is_retransmit: bool = False
    ) -> PacketOutcome:
        """Handles a client's packet at the host that the router chose.

        `is_retransmit` marks a packet that retransmits data.
        """
        owner, is_closed = host.entry(client) or (None, False)
        if syn and is_closed:
            return PacketOutcome(host.id, "local")
        if owner not in (None, host.id, *host.unreachable):
            assert owner is not None
            if not syn and host.has_socket(client):
                # The local socket wins over the table. No claim is reported, because the sockops
                # program has already reported this session. Claims are only for sessions that it
                # missed.
                return PacketOutcome(host.id, "local")
            if is_retransmit:
                self.notify(host, EventKind.RETRANSMIT, client, 0)
            return self._forward(host, owner, client, syn=syn)
        if syn or host.has_socket(client):
            return PacketOutcome(host.id, "local")
        third = self._third_host(host)
        if third and owner not in (None, host.id):
            return self._detour(host, third, client, is_retransmit)
        if (policy := host.reset_policy(client)) and (
            found := self._classify_lost_client(host, client, policy, is_retransmit)
        ):
            return found
        if is_retransmit and self._should_reset(host, client):
            return PacketOutcome(host.id, "over")
        if third:
            return self._detour(host, third, client, is_retransmit)
        self.notify(host, EventKind.MISS, client, 0)
        return self._flood(host, client, "flood")

    def _third_host(self, host: Host) -> Host | None:
        is_alive = self.clock() - host.heartbeat_at < HEARTBEAT_LIMIT_NS
        return self.hosts[host.detour] if host.detour and is_alive else None

    def _detour(self, source: Host, third: Host, client: int, is_retransmit: bool) -> PacketOutcome:
        """Sends a packet through a third host, as csrc/bpf/lib/detour.h does."""
        if not (third.up and self.network.is_reachable(source.id, third.id)):
            return PacketOutcome(None, "detour", lost=True)
        if not third.accepts(source.id):
            return PacketOutcome(None, "detour", lost=True, refused=True)
        if third.has_socket(client):
            self._claim(third, client)
            return PacketOutcome(third.id, "detour")
        owner, _ = third.entry(client) or (None, False)
        is_known = owner not in (None, third.id, *third.unreachable)
        if is_retransmit or not is_known:
            self.notify(third, EventKind.RETRANSMIT_REMOTE, client, 0)
        if owner is None or not is_known:
            return self._flood(third, client, "detour")
        target = self.hosts[owner]
        if target.up and self.network.is_reachable(third.id, owner) and target.accepts(third.id):
            if target.has_socket(client):
                return PacketOutcome(owner, "detour")
            self.notify(target, EventKind.MISDIRECTED, client, third.id)
        return PacketOutcome(None, "detour", lost=True)

    def _should_reset(self, host: Host, client: int) -> bool:
        """Returns whether the stack may reset a client, as in csrc/bpf/lib/lost_clients.h.

        The reset is allowed in two cases:

        * The tables were complete at some time after the client's first miss.
        * The client has waited too long, and no agent is available to query the other hosts.
        """
        now = self.clock()
        first_miss_at = host.first_miss_at.setdefault(client, now)
        is_alone = not self._agent_recently_alive(host) and now - host.probed_at >= PROBED_NS
        is_overdue = now - first_miss_at >= self.grace_period_ns * 45 // 100
        return first_miss_at <= host.complete_as_of or (is_alone and is_overdue)

    def _agent_recently_alive(self, host: Host) -> bool:
        return self.clock() - host.heartbeat_at < HEARTBEAT_LIMIT_NS + self.grace_period_ns

    def forget(self, client: int) -> None:
        """Forgets a client's first miss, because its next session has other sequence numbers."""
        for host in self.hosts.values():
            host.first_miss_at.pop(client, None)

    def begin_loss(self, host: Host, owner: int) -> None:
        """Forgets the first misses of `owner`'s clients, when a new failure of `owner` begins.

        The XDP program does the same by comparing the failure counter in XG_OWNER_LOSS.
        """
        lost = set(each_key(host.table.keys_of(owner, lost=True), 4))
        host.first_miss_at = {
            client: at for client, at in host.first_miss_at.items() if key_of(client) not in lost
        }

    def _classify_lost_client(
        self, host: Host, client: int, policy: int, is_retransmit: bool
    ) -> PacketOutcome | None:
        """Handles a packet of a lost session, as csrc/bpf/lib/lost_clients.h does.

        Returns None if the packet must be treated as an ordinary miss for the agent to resolve.
        """
        now = self.clock()
        if (policy == RESET_ON_RETRANSMIT and not is_retransmit) or not self._agent_recently_alive(
            host
        ):
            return None
        first_miss_at = host.first_miss_at.setdefault(client, now)
        timeout_ns = self.grace_period_ns // 2 if policy == RESET_ON_RETRANSMIT else CLAIM_DELAY_NS
        if host.heartbeat_at - first_miss_at < timeout_ns or policy == HOLD:
            if third := self._third_host(host):
                return self._detour(host, third, client, is_retransmit)
            return self._flood(host, client, "flood")
        is_lost = now - self.network.unblocked_at < RECOVERY_NS or any(
            other.has_socket(client) and not self.network.is_reachable(host.id, other.id)
            for other in self._others(host)
        )
        if is_lost:
            return PacketOutcome(None, "waits", lost=True)
        del host.first_miss_at[client]
        return PacketOutcome(host.id, "over")

    def _claim(self, host: Host, client: int) -> None:
        """Reports a claim for an established socket. A half-open socket is not claimed."""
        if client in host.sockets:
            self.notify(host, EventKind.CLAIM, client, 0)

    def _forward(self, source: Host, owner: int, client: int, *, syn: bool) -> PacketOutcome:
        target = self.hosts.get(owner)
        if target is None or not target.up or not self.network.is_reachable(source.id, owner):
            return PacketOutcome(None, "table", lost=True)
        if not target.accepts(source.id):
            return PacketOutcome(None, "table", lost=True, refused=True)
        if target.has_socket(client):
            return PacketOutcome(owner, "table")
        self.notify(target, EventKind.MISDIRECTED, client, source.id)
        if syn:  # The SYN is sent back.
            is_back = self.network.is_reachable(owner, source.id) and source.accepts(owner)
            return PacketOutcome(source.id if is_back else None, "table", lost=not is_back)
        return self._flood(target, client, "table")

    def _flood(self, source: Host, client: int, path: str) -> PacketOutcome:
        lost = refused = False
        for host in self._others(source):
            if not host.has_socket(client):
                continue
            is_missed = host.id in self.network.without_multicast - source.copies_to
            if is_missed or not self.network.is_reachable(source.id, host.id):
                lost = True
            elif not host.accepts(source.id):
                lost = refused = True
            else:
                self._claim(host, client)
                return PacketOutcome(host.id, path)
        return PacketOutcome(None, path, lost=lost, refused=refused)

    def _others(self, source: Host) -> Iterable[Host]:
        return (host for host in self.hosts.values() if host.up and host is not source)
