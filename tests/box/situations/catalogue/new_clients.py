# SPDX-License-Identifier: BSD-2-Clause
"""Lists the situations in which host 1 of four cannot serve a stream of new connections.

The routes are static, so only a hand-off helps.
"""

from __future__ import annotations

import signal
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any, Final

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.http3 import crowd as http3
from tests.box.hand_off.pop import Pop
from tests.box.situations.runner.problems import NO_PROXY
from tests.box.situations.runner.situation import Event, Situation
from tests.box.situations.runner.stage import SERVICES, Stage

CONNECTIONS: Final = 1000
RESTARTS: Final = 5
HTTP3_CONNECTIONS: Final = 60
# A hung proxy gets its quarter of at most 200 connections a second for two seconds. That is 100,
# with a standard deviation of 9.
SWALLOWED_MAX: Final = 160
CHECKED_BY_HTTP: Final = {**SERVICES[0], "check": f"http://{names.VIP4}:{names.VIP_PORT}/small"}

Scene = Callable[[Stage, Pop], None]


def restarts(stage: Stage, pop: Pop) -> None:
    """A proxy that stops resets its accept queue, so only refusals count."""
    with pop.stream() as clients:
        for _ in range(RESTARTS):
            pop.box.stop_proxy(1)
            clients.wait_opened(1)
            pop.box.start_proxy(1)
            clients.wait_opened(CONNECTIONS // RESTARTS)
        stage.count_broken("were refused", clients.finish().refused, allowed=1)


def stopped(stage: Stage, pop: Pop) -> None:
    """The connections stay open until their packets are ordinary strays."""
    pop.box.stop_proxy(1)
    stage.count_broken("failed", pop.connect(CONNECTIONS, hold_s=2).failed)


def stopped_with_fast_open(stage: Stage, pop: Pop) -> None:
    stopped(stage, pop)
    assert " 0 " not in pop.box.shell(2, "nstat -asz TcpExtTCPFastOpenPassive")


def hangs(stage: Stage, pop: Pop) -> None:
    with ExitStack() as hang:
        hang.enter_context(pop.hanging(1))
        with pop.stream() as clients:
            clients.wait_opened(CONNECTIONS)
            counts = clients.finish(before_waiting=hang.close)
    stage.count_broken("waited for the proxy", counts.served_by.get("1", 0), SWALLOWED_MAX)
    stage.count_broken("failed", counts.failed)


def http3_stopped(stage: Stage, pop: Pop) -> None:
    box = pop.box
    box.processes_on(1)[0].stop(signal.SIGKILL)
    stall_s = 60 if stage.has_agents else 3
    plan = http3.Plan(connections=HTTP3_CONNECTIONS, stall_s=stall_s, first_port=20_000)
    with http3.Http3Crowd(box, plan) as clients:
        clients.wait_ready()
        stage.count_broken("failed", clients.finish().broken)
    if stage.has_agents:
        taken = sum(pop.service(host)["connections_taken"] for host in box.host_ids)
        handed_off = pop.service(1)["connections_handed_off"]
        stage.expect(handed_off == taken > 0, f"{handed_off} were handed off, and {taken} taken")


def _serve_http3(stage: Stage) -> None:
    http3.start_servers(stage.box)
    for settings in stage.settings.values():
        settings["service"] = [{"vip": names.VIP4, "port": http3.PORT, "protocol": "udp"}]


def _situation(name: str, sentence: str, scene: Scene, **more: Any) -> Situation:
    def act(stage: Stage) -> None:
        pop = Pop(stage.box, fast_open=scene is stopped_with_fast_open)
        pop.has_agents = stage.has_agents
        if scene is http3_stopped:  # A host offers QUIC once it is seen to serve it.
            with http3.Http3Crowd(stage.box, http3.Plan(connections=HTTP3_CONNECTIONS)) as clients:
                clients.wait_ready()
        pop.wait_all_offer()
        scene(stage, pop)
        assert stage.has_agents or stage.outcomes[0].broken, "the control has failed no client"

    events = (Event(0, act),)
    return Situation(
        name, sentence, events, mix=(), settle_s=0, problems=NO_PROXY, needs_hand_off=True, **more
    )


SITUATIONS: Final = (
    _situation(
        "new clients while nginx restarts",
        f"It restarts {RESTARTS} times while {CONNECTIONS:,} clients connect, 200 a second.",
        restarts,
    ),
    _situation(
        "new clients while HAProxy restarts", "The same with HAProxy.", restarts,
        box={"proxy": "haproxy"},
    ),
    _situation(
        "new clients while a proxy hangs",
        "Those that wait in its accept queue count as broken. It gets them until its check fails.",
        hangs,
        settings={"service": [CHECKED_BY_HTTP]},
    ),
    _situation(
        "new clients of a stopped proxy, SYN cookies",
        "Each sends a second request after 2 s, and all hosts answer SYNs with cookies.",
        stopped,
        box={"tcp_syncookies": dict.fromkeys(range(1, 5), 2)},
    ),
    _situation(
        "new clients of a stopped proxy, Fast Open",
        "The same with a request in each SYN.",
        stopped_with_fast_open,
        box={"listen": "fastopen=256"},
    ),
    _situation(
        "new clients of a stopped HTTP/3 server",
        f"{HTTP3_CONNECTIONS} clients connect.",
        http3_stopped,
        box={"proxy": "none"},
        before=(_serve_http3,),
    ),
)  # fmt: skip
