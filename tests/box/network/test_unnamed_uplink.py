# SPDX-License-Identifier: BSD-2-Clause
"""Tests hosts with two routed uplinks, whose files name one of them or none."""

from __future__ import annotations

from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from typing import Any, Final

import pytest

from tests.box.kept import MakeBox
from tests.box.lab import LabBox
from tests.box.network import two_uplinks
from tests.box.network.two_uplinks import BOTH
from tests.box.traffic import Connection, scaled_by_load
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

CONNECTIONS: Final = 10
PROMISED_S: Final = 5.0


@pytest.fixture
def box(make_box: MakeBox) -> LabBox:
    made = make_box(hosts=2, multicast=False)
    two_uplinks.plug(made)
    return made


def start_agents(box: LabBox, interface: str | None) -> None:
    for host in box.host_ids:
        own: dict[str, Any] = {"interface": interface, "address": two_uplinks.address(host)}
        box.agent(host).spawn(two_uplinks.settings(box, host) | {"host": own})
    for host in box.host_ids:
        box.agent(host).wait_ready()


def outcome(connection: Connection) -> str:
    connection.socket.settimeout(scaled_by_load(PROMISED_S))
    try:
        return f"host {connection.ask()}"
    except OSError as error:
        return type(error).__name__


def outcomes_after_move(box: LabBox, uplink: int) -> Counter[str]:
    """Moves connections of host 1 to an uplink of host 2, and sends a request on each."""
    two_uplinks.route_clients(box, [uplink], [1])
    with ExitStack() as stack, ThreadPoolExecutor(CONNECTIONS) as threads:
        made = [stack.enter_context(closing(Connection(box).connect())) for _ in range(CONNECTIONS)]
        assert {connection.ask() for connection in made} == {1}
        if box.agent(2).process:
            wait_for(lambda: box.agent_stats(2)["table"]["v4"] >= CONNECTIONS, "the gossip")
        two_uplinks.route_clients(box, [uplink], [2])
        return Counter(threads.map(outcome, made))


def test_agent_takes_both_uplinks_from_the_default_route(box: LabBox) -> None:
    assert outcomes_after_move(box, 1) == {"ConnectionResetError": CONNECTIONS}
    start_agents(box, None)
    for uplink in BOTH:
        assert outcomes_after_move(box, uplink) == {"host 1": CONNECTIONS}
    assert box.problems(2) == {}


def test_later_uplink_is_reported_and_no_client_hangs(box: LabBox) -> None:
    two_uplinks.route_hosts(box, [0])
    start_agents(box, "eth0")
    assert box.problems(2) == {}

    # The gossip and the probes reach host 1 over the second uplink, but no stray can take it.
    route = f"ip route replace default via {two_uplinks.GATEWAYS[1]} dev eth1"
    box.run_in(box.host_namespace(2), route.split())
    wait_for(lambda: "clients_unseen" in box.problems(2), "the problem", poll_s=0.2)
    for uplink in BOTH:
        assert outcomes_after_move(box, uplink) == {"ConnectionResetError": CONNECTIONS}
    found = box.problems(2)
    assert set(found) == {"clients_unseen", "way_to_1"}
    assert all('interfaces = ["eth0", "eth1"]' in problem["remedy"] for problem in found.values())

    two_uplinks.route_hosts(box, [0])
    wait_for(lambda: not box.problems(2), "the end of the problems", poll_s=0.2)
    assert outcomes_after_move(box, 0) == {"host 1": CONNECTIONS}
