# SPDX-License-Identifier: BSD-2-Clause
"""Defines the actions of the situations whose servers use AF_XDP."""

from __future__ import annotations

import re
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import closing
from typing import Any, Final

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.processes import python_command
from tests.box.lab import LabBox
from tests.box.quic_client import QuicClient, dialer
from tests.box.situations.events.hand_off import PATIENCE_S, POLL_S, expect_status
from tests.box.situations.runner.measured import LIMIT_S
from tests.box.situations.runner.situation import Action, Clients
from tests.box.situations.runner.stage import Stage
from tests.box.situations.traffic.servers import HTTP3_PORT
from tests.waiting import WAIT_TIMEOUT_S, wait_for

BYPASSED_MIN: Final = 20
"""The replies that must leave a host through AF_XDP, which is more than can be in flight."""


def xdp_servers(kind: str, vip: str = names.VIP4, *, has_node: bool) -> Action:
    """Starts a server of `xdp_servers.py` on each host, with a node in it or after an agent."""

    def act(stage: Stage) -> None:
        box, started = stage.box, []
        stage.start_agents(() if has_node else box.host_ids)
        for host in box.host_ids:
            agent = box.agent(host)
            if agent.process is None:
                stage.configure(host)
            argv = python_command(
                "tests.box.situations.traffic.xdp_servers", kind, str(agent.config), vip
            )
            argv += ["--node"] if has_node and stage.has_agents else []
            started.append(box.start_on_host(host, kind, argv))
        for process in started:
            process.wait_until(
                lambda process=process: "ready\n" in process.log.read_text(), "it", WAIT_TIMEOUT_S
            )
        if stage.has_agents:
            wait_until_joined(box)

    return act


def wait_until_joined(box: LabBox) -> None:
    """Waits until the node of each host lists all other hosts as ready."""

    def has_joined(host: int) -> bool:
        members = box.status(host)["members"]
        return sum(bool(member["ready"]) for member in members) == len(box.host_ids) - 1

    wait_for(lambda: all(map(has_joined, box.host_ids)), "the nodes to join", poll_s=POLL_S)


def _add_counter(box: LabBox, space: str, hook: str, match: str) -> None:
    chain = f"chain seen {{ type filter hook {hook} priority 0; {match} counter; }}"
    box.run_in(space, ["nft", f"table inet replies {{ {chain}; }}"])


def _counter(box: LabBox, space: str) -> int:
    return int(
        re.findall(r"packets (\d+)", box.run_in(space, ["nft", "list table inet replies"]))[0]
    )


def replies_bypass_the_stack(host: int, port: int) -> Action:
    """Waits until the router has received more replies from a host than that host's stack sent.

    The host's counter is added first and read last, so the difference is a lower bound.
    """

    def act(stage: Stage) -> None:
        if not stage.has_agents:
            return
        box, deadline = stage.box, time.monotonic() + PATIENCE_S
        router, space = box.router_namespace(), box.host_namespace(host)
        replies, mac = f"udp sport {port}", names.host_address(host).mac
        _add_counter(box, space, "output", replies)
        _add_counter(box, router, "prerouting", f"ether saddr {mac} {replies}")
        while (bypassed := _counter(box, router) - _counter(box, space)) < BYPASSED_MIN:
            if time.monotonic() > deadline:
                stage.expect(False, f"host {host} sent {bypassed} replies of {port} by AF_XDP")
                break
            time.sleep(POLL_S)
        for namespace in (router, space):
            box.run_in(namespace, ["nft", "delete table inet replies"])

    return act


def http3_is_handed_off(host: int, ports: Sequence[int]) -> Action:
    """Opens an HTTP/3 connection from each port. With agents, none may open on this host."""

    def has_takers(status: dict[str, Any]) -> bool:
        endpoint = f"{names.VIP4}:{HTTP3_PORT}"
        return any(
            endpoint in service["service"] and service["takers"] for service in status["services"]
        )

    def host_of(box: LabBox, port: int) -> int:
        dial = dialer(box.client_namespace(1), names.VIP4, HTTP3_PORT, lambda: port)
        with closing(QuicClient(dial)) as client:
            return client.ask(LIMIT_S)

    def act(stage: Stage) -> None:
        expect_status(stage, host, has_takers, "taker")
        stayed = [host_of(stage.box, port) for port in ports].count(host)
        assert stayed or stage.has_agents, f"the router sent no new connection to host {host}"
        stage.expect(not stayed, f"{stayed} new HTTP/3 connections stayed on host {host}")

    return act


def all_are_kept(groups: Sequence[Clients]) -> Action:
    """Requires that these groups lose no client with agents, and that each loses some without."""

    def act(stage: Stage) -> None:
        lost = Counter(outcome.group for outcome in stage.outcomes if not outcome.has_survived)
        for name in (group.name for group in groups):
            assert lost[name] or stage.has_agents, f"the events moved no client of {name!r}"
            stage.expect(not lost[name], f"{lost[name]} {name} were lost")

    return act
