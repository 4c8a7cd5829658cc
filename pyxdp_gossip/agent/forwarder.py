# SPDX-License-Identifier: BSD-2-Clause
"""Builds a program's forwarder on a running agent's header templates."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING

from pyxdp_gossip._native import SessionTable
from pyxdp_gossip.agent.agent import Agent
from pyxdp_gossip.agent.thread import AgentThread
from pyxdp_gossip.errors import ConfigError
from pyxdp_gossip.forward.encapsulation import ENCAPSULATIONS
from pyxdp_gossip.forward.forwarder import Forwarder, both_tables, pack_services
from pyxdp_gossip.session import Service, Services, services_of

if TYPE_CHECKING:
    from pyxdp_gossip.afxdp.xsk_sockets import XskSockets


class NodeForwarder(Forwarder):
    """A forwarder that reads the same owner states and templates as the agent's XDP program.

    So it follows each change without a call. A host that is dead or unreachable has no template,
    and its packets remain for the program.
    """

    _runner: AgentThread
    _agent: Agent

    @classmethod
    def of(
        cls,
        runner: AgentThread,
        agent: Agent,
        tables: tuple[SessionTable | None, SessionTable | None],
        services: Services | None,
    ) -> NodeForwarder:
        """Does the work of `Node.forwarder`, in the agent's thread."""
        options, maps = agent.config.dataplane, agent.dataplane.maps
        if not ENCAPSULATIONS[options.encapsulation].is_marked:
            raise ConfigError(
                f'agents accept no new connections by "{options.encapsulation}": set [dataplane] '
                'encapsulation to "gue" or "geneve" on all hosts'
            )
        has_own_table = any(table is not None for table in tables)
        if services is not None and not has_own_table:
            raise ValueError("the node's tables have the node's services, so pass a table too")
        table4, table6 = both_tables(*tables) if has_own_table else (maps.table4, maps.table6)
        families = {table.family for table in tables if table is not None} or {4, 6}
        listed = agent.parts.context.services if services is None else services_of(services)
        # A service that the XDP program only observes leaves all its packets to this forwarder.
        forwarded = {
            slot: replace(service, forward="on")
            for slot, service in listed.items()
            if service.vip.version in families
        }
        made = cls(
            agent.config.host.id, table4, table6, maps.owners, maps.templates,
            pack_services(forwarded), own_is_known=not has_own_table, quic=maps.quic,
        )  # fmt: skip
        made._runner, made._agent = runner, agent
        made._default_mode = "zero-copy" if options.mode == "zero-copy" else "auto"
        made._send_to_agents(agent.dataplane.uplinks[0].link.vlan or 0)
        runner.forwarders.add(made)
        return made

    def _note_sockets(self, sockets: XskSockets, services: Iterable[Service]) -> None:
        """Notifies the XDP program of the services that the sockets take, until they close."""
        runner, taken = self._runner, frozenset(services)

        def add(agent: Agent) -> None:
            agent.dataplane.set_forwarded(agent.dataplane.forwarded | taken)

        def remove(agent: Agent) -> None:
            agent.dataplane.set_forwarded(agent.dataplane.forwarded - taken)

        def on_close() -> None:
            if not runner.stopping:
                with suppress(RuntimeError):  # The node has stopped meanwhile.
                    runner.post(remove)

        runner.call(add)
        if path := sockets[0]._path:
            path.on_exit(on_close)

    def _default_interface(self) -> str:
        uplink, *others = self._agent.dataplane.uplinks
        if others:
            raise ConfigError(
                "a socket sends only where it receives, so a forwarder needs a node with one "
                "uplink: set [host] interface"
            )
        return uplink.device.name

    def _must_return(self) -> bool:
        self._runner.check_running()
        if self._runner.agent is not self._agent:
            raise RuntimeError("the node has changed its host id; call forwarder() again")
        return super()._must_return()
