# SPDX-License-Identifier: BSD-2-Clause
"""Lists the situations in which ordinary traffic could mislead the hand-off, a drain or a check."""

from __future__ import annotations

import signal
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from typing import Final

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.processes import is_listening
from pyxdp_gossip.popbox.proxy import CONNECTIONS_MAX
from tests.box.quic_client import NoReplyError, QuicClient, dialer
from tests.box.situations.catalogue.hand_off import FIRST, QUIC_PORTS, SETTLE_S, STEADY
from tests.box.situations.events.agents import host_drained
from tests.box.situations.events.hand_off import (
    CHECKER,
    checker_reaches,
    expect_status,
    proxy_fails_visitors,
    second_port_translated,
    start_drain,
    takers_known,
    visitors_arrive,
)
from tests.box.situations.events.hosts import next_hops
from tests.box.situations.events.regulars import (
    checked_twice,
    client_banned,
    clients_poll,
    regulars_routed,
    stale_pool,
)
from tests.box.situations.events.servers import UNMODIFIED_QUIC_SETTINGS, quic_servers
from tests.box.situations.runner.problems import NO_PROXY, causes
from tests.box.situations.runner.situation import Action, Event, Situation
from tests.box.situations.runner.stage import Stage
from tests.box.situations.traffic.udp_clients import QUIC_PORT
from tests.box.situations.traffic.visitors import Visitors

CHECKED_QUIC: Final = {
    **UNMODIFIED_QUIC_SETTINGS["service"][0],
    "check": f"tcp://{names.VIP4}:{names.VIP_PORT}",
}


def proxies_hold_30(stage: Stage) -> None:
    for host in stage.box.host_ids:
        stage.box.stop_proxy(host)
        config = stage.box.host_folder(host) / "haproxy.cfg"
        config.write_text(config.read_text().replace(f"maxconn {CONNECTIONS_MAX}", "maxconn 30"))
        proxy = stage.box.start_on_host(host, "haproxy", ["haproxy", "-db", "-f", str(config)])
        proxy.wait_until(lambda pid=proxy.pid: is_listening(pid, names.VIP_PORT), "listening")


def crowd_stays(stage: Stage) -> None:
    """Opens 140 lasting connections from the address that is routed to one host."""
    for first in range(5000, 5140, 10):
        crowd = Visitors(
            "", stage.box.client_namespace(1), range(first, first + 10), address=CHECKER
        )
        stage.cleanup.callback(crowd.close)
        time.sleep(0.5)


def proxy_stops(host: int) -> Action:
    @causes(*NO_PROXY)
    def act(stage: Stage) -> None:
        stage.excuse(host)
        stage.box.stop_proxy(host)

    return act


def drain_fails(host: int, option: str) -> Action:
    """Runs a drain, after whose success an operator would stop the proxy or the machine."""

    def act(stage: Stage) -> None:
        if stage.has_agents:
            drain = start_drain(stage, host, option, deadline_s=12)
            output = drain.communicate()[0]
            stage.expect(drain.returncode == 1 and output, f"drain {option} ended: {output!r}")

    return act


def quic_visitors(ports: Sequence[int]) -> Action:
    """Sends one request on a new QUIC connection from each port."""

    def is_stalled(client: QuicClient) -> bool:
        with closing(client):
            try:
                client.ask(8)
            except NoReplyError:
                return True
        return False

    def act(stage: Stage) -> None:
        dial = dialer(stage.box.client_namespace(1), names.VIP4, QUIC_PORT, iter(ports).__next__)
        with ThreadPoolExecutor(len(ports)) as pool:
            stalled = sum(pool.map(is_stalled, [QuicClient(dial) for _ in ports]))
        stage.count_broken("QUIC connections stalled", stalled)

    return act


def quic_server_hangs(stage: Stage) -> None:
    next(process for process in stage.box.processes_on(1) if "quic" in process.name).send(
        signal.SIGSTOP
    )


@causes("answers_unseen")
def replies_leave_unseen(stage: Stage) -> None:
    """Routes host 2's replies through a second interface."""
    box, router, host = stage.box, stage.box.router_namespace(), stage.box.host_namespace(2)
    for space, command in (
        (router, f"link add out up type veth peer name eth1 netns {host}"),
        (router, "address add 172.30.2.1/24 dev out"),
        (host, "address add 172.30.2.2/24 dev eth1"),
        (host, "link set eth1 up"),
        (host, f"route add {names.client_address(1).ipv4} via 172.30.2.1"),
    ):
        box.run_in(space, ["ip", *command.split()])


def unseen_replies_are_reported(stage: Stage) -> None:
    expect_status(stage, 2, lambda status: "answers_unseen" in str(status["problems"]), "problem")


SITUATIONS: Final = tuple(
    replace(situation, mix=(), settle_s=SETTLE_S)
    for situation in (
        Situation(
            "one proxy is full",
            "140 lasting connections reach a HAProxy with `maxconn 30`. The others get visitors.",
            (Event(4, crowd_stays), Event(4, visitors_arrive("visitors", FIRST[:20]))),
            hosts=3,
            clients=(STEADY,),
            before=(proxies_hold_30, next_hops(2, 3), checker_reaches(1)),
            box={"proxy": "haproxy"},
        ),
        Situation(
            "clients poll a draining host",
            "Ten addresses connect once a second; `drain --wait-router` must not end.",
            (Event(0, clients_poll), Event(2, drain_fails(1, "--wait-router"))),
            hosts=2,
            before=(regulars_routed, next_hops(1)),
        ),
        Situation(
            "balancer has two checks of a broken host",
            "It has withdrawn that host, which answers with 503. Another host drains.",
            (
                Event(0, checked_twice(3)),
                Event(10, host_drained(1)),
                Event(10, takers_known(1)),
                Event(11, visitors_arrive("visitors", FIRST)),
            ),
            hosts=3,
            clients=(STEADY,),
            before=(next_hops(1, 2), proxy_fails_visitors(3)),
            needs_hand_off=True,
        ),
        Situation(
            "last working proxy is drained",
            "The other host's proxy has just stopped; `drain --wait` must refuse.",
            (Event(6, proxy_stops(2)), Event(7, drain_fails(1, "--wait"))),
            hosts=2,
            before=(next_hops(1),),
            needs_hand_off=True,
        ),
        Situation(
            "client banned while a proxy is stopped",
            "The hosts have a DNAT rule for another port, and their nftables ruleset changes. "
            "While only the banned client connects, `taker_failing` may appear.",
            (
                Event(1, takers_known(1)),
                Event(1, proxy_stops(1)),
                Event(2, client_banned),
                Event(5, visitors_arrive("visitors", FIRST)),
            ),
            hosts=2,
            before=(regulars_routed, second_port_translated),
            problems=("taker_failing",),
            needs_hand_off=True,
        ),
        Situation(
            "QUIC ports of a hung host are used again",
            "The host is withdrawn, and a NAT gives its clients' ports to new connections.",
            (
                Event(0, quic_visitors(QUIC_PORTS)),
                Event(2, quic_server_hangs),
                Event(2, next_hops(2)),
                Event(3, quic_visitors(QUIC_PORTS)),
            ),
            hosts=2,
            before=(next_hops(1), quic_servers),
            settings=UNMODIFIED_QUIC_SETTINGS,
        ),
        Situation(
            "taker's replies leave unseen",
            "They leave by an interface without the agent, while a host with QUIC clients drains.",
            (
                Event(0, quic_visitors(QUIC_PORTS)),
                Event(1, next_hops(1)),
                Event(1, host_drained(1)),
                Event(3, quic_visitors(FIRST[:20])),
                Event(3, unseen_replies_are_reported),
            ),
            hosts=2,
            before=(next_hops(2), quic_servers, replies_leave_unseen),
            settings={**UNMODIFIED_QUIC_SETTINGS, "service": [CHECKED_QUIC]},
        ),
        Situation(
            "stale connection pools",
            "Clients send on 60 connections that the proxies have forgotten. Only the warning "
            "`unowned_strays` may appear.",
            (Event(0, stale_pool(60, 0.02)), Event(15, visitors_arrive("visitors", FIRST))),
            hosts=2,
            before=(regulars_routed,),
            problems=("unowned_strays",),
        ),
    )
)
