# SPDX-License-Identifier: BSD-2-Clause
"""Makes waiting clients send a packet, which leads to their reset or reaches their host again."""

from __future__ import annotations

from collections.abc import Mapping

from pyxdp_gossip._native import SessionTable
from pyxdp_gossip.agent.client_packets import ClientPackets, tcp_rows
from pyxdp_gossip.agent.paced_sender import PacedSender, reminder_job, tickle_job
from pyxdp_gossip.agent.reminders import Reminders
from pyxdp_gossip.agent.tickler import Tickler
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.dataplane.missed_sessions import MissedSessions
from pyxdp_gossip.gossip.events import MemberChanged, MemberState, SessionsLost, TryAgain
from pyxdp_gossip.session import Service
from pyxdp_gossip.units import NS_PER_S


class WaitingClients:
    """Those that sent nothing get rounds of tickles, and those that were seen get reminders. Each
    kind has its own sender, because a round may take seconds. Times are ns.

    Args:
        tables: 4 and 6 → session table.
        services: by slot; they grow.
    """

    def __init__(
        self,
        config: Config,
        tables: Mapping[int, SessionTable],
        services: Mapping[int, Service],
        packets: ClientPackets,
        missed: MissedSessions,
    ) -> None:
        self._missed = missed
        self._services = services
        self._packets = packets
        self._tickler = Tickler(config.host.id, tables)
        self._reminders = Reminders(config.dataplane.silence_s * NS_PER_S)
        self._tickle_sender = PacedSender()
        self._reminder_sender = PacedSender()

    def close(self) -> None:
        """Stops sending."""
        self._tickle_sender.close()
        self._reminder_sender.close()

    def member_changed(self, event: MemberChanged, before: MemberState | None, now: int) -> None:
        """`before`: its state until now; None: it is new."""
        if event.state.active and before is MemberState.DEAD:
            self._tickler.back(event.host, now)
        if before is MemberState.SILENT and event.state is MemberState.ALIVE:
            self._tickler.agent_runs(now)

    def lost(self, event: SessionsLost, now: int) -> None:
        """The fate of a host's clients was decided."""
        self._reminders.lost(event.host, event.fate, now)
        self._tickler.lost(event, now)

    def arrived_here(self, records: bytes, now: int) -> None:
        """Take in struct xg_event records of kind WAITS."""
        self._reminders.add(records, now)
        self._tickler.arrived(records)

    def arrived_elsewhere(self, records: bytes) -> None:
        """Take in struct xg_event records of kind WAITS_THERE."""
        self._tickler.arrived(records)

    def try_again(self, event: TryAgain) -> None:
        """These clients should repeat what they sent."""
        if event.are_many:
            self._reminders.add_unowned(event.records)
        else:
            self._packets.hasten(event.records, self._services)

    def send_due(self, states: Mapping[int, MemberState], now: int) -> None:
        """Call it with each turn; `states` are those of the other hosts, by id."""
        helpers = (host for host, state in states.items() if state is MemberState.ALIVE)
        if not self._tickle_sender.is_busy and (
            tickles := self._tickler.next_round(helpers, self._services, now)
        ):
            self._tickle_sender.begin(tickle_job(self._packets, tickles))
        if not self._reminder_sender.is_busy and (due := self._reminders.take_due(now)):
            job = reminder_job(self._packets, due, tcp_rows(self._services), self._missed.answered)
            self._reminder_sender.begin(job)
