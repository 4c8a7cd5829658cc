# SPDX-License-Identifier: BSD-2-Clause
"""Tests `forward = "observe"` and the switch to forwarding against the clients' own counts."""

from __future__ import annotations

import json
import signal
from collections.abc import Callable
from typing import Any

import pytest

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.crowd import Crowd, Tally
from tests.box.kept import MakeBox
from tests.box.lab import LabBox
from tests.box.traffic import Connection
from tests.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.linux61]

OBSERVE = {"dataplane": {"forward": "observe"}}
CONNECTIONS = 40
FEW = 5
SERVICES = {4: f"tcp {names.VIP4}:80", 6: f"tcp [{names.VIP6}]:80"}


def moved(box: LabBox, are_known: Callable[[], bool] = lambda: True) -> Tally:
    """Opens connections to host 1, routes them to host 2, and returns the clients' results.

    The route changes as soon as `are_known` returns true.
    """
    box.set_next_hops([1])
    with Crowd(box, CONNECTIONS, seed=3) as crowd:
        crowd.wait_ready()
        wait_for(are_known, "the sessions are known")
        box.set_next_hops([2])
        return crowd.finish()


def by_service(box: LabBox, host: int) -> dict[str, dict[str, Any]]:
    """Returns the service rows of `pyxdp-gossip status`, keyed by service."""
    status = json.loads(box.output(host, "status", "--json"))
    return {service["service"]: service for service in status["services"]}


def test_observe_mode_counts_strays_and_does_not_forward_them(make_box: MakeBox) -> None:
    box = make_box(hosts=2)
    without = moved(box)
    assert without.broken == CONNECTIONS
    box.start_agents(settings=OBSERVE)
    found = moved(box, lambda: box.agent_stats(2)["table"]["v4"] >= CONNECTIONS)
    assert (found.broken, found.reasons) == (without.broken, without.reasons)
    assert "2 of 2 services" in box.agent(2).log.read_text()
    counted = box.agent_stats(2)["dataplane"]
    assert counted["observed_stray"] >= CONNECTIONS
    assert counted["stray_forwarded"] == counted["miss_flooded"] == 0
    row = by_service(box, 2)[SERVICES[4]]
    assert row["forward"] == "observe"
    # `status` was read later, so its count may be higher.
    assert row["strays"] >= counted["observed_stray"]
    assert by_service(box, 2)[SERVICES[6]]["strays"] == 0


@pytest.fixture
def observing(make_box: MakeBox) -> LabBox:
    """Returns a box of two hosts whose agents only observe."""
    box = make_box(hosts=2)
    box.start_agents(settings=OBSERVE)
    return box


def opened(box: LabBox, host: int) -> dict[int, list[Connection]]:
    """Opens connections to both services of a host, and returns them by family."""
    box.set_next_hops([host])
    found = {family: [Connection(box, family).connect() for _ in range(FEW)] for family in (4, 6)}
    assert {connection.ask() for some in found.values() for connection in some} == {host}
    return found


def survivors(connections: list[Connection]) -> int:
    """Returns how many of the connections still get a reply."""
    alive = 0
    for connection in connections:
        try:
            connection.ask()
            alive += 1
        except ConnectionResetError:
            pass
    return alive


def canary(box: LabBox, host: int, forward: str) -> None:
    """Sets `forward` for the IPv4 service only, and reloads the host's configuration."""
    services = [
        {"vip": names.VIP4, "port": 80, "protocol": "tcp", "forward": forward},
        {"vip": names.VIP6, "port": 80, "protocol": "tcp"},
    ]
    box.agent(host).configure({**OBSERVE, "service": services})
    assert box.output(host, "reload").startswith("reloaded")


@pytest.mark.full
def test_reload_enables_forwarding_for_one_service_only(observing: LabBox) -> None:
    box = observing
    connections = opened(box, 1)
    canary(box, 2, "on")
    box.set_next_hops([2])
    assert {family: survivors(some) for family, some in connections.items()} == {4: FEW, 6: 0}
    rows = by_service(box, 2)
    assert [rows[SERVICES[family]]["forward"] for family in (4, 6)] == ["on", "observe"]
    assert min(rows[SERVICES[family]]["strays"] for family in (4, 6)) >= FEW
    # The wrong host replied to the packets of the service that only observes.
    assert box.observed().misdelivered >= FEW
    canary(box, 2, "observe")
    assert survivors(connections[4]) == 0


@pytest.mark.full
def test_restarted_agent_adopts_the_tables_and_applies_the_new_forward_setting(
    observing: LabBox,
) -> None:
    box = observing
    connections = opened(box, 1)
    box.agent(2).stop(signal.SIGHUP)
    box.start_agent(2)
    assert "maps adopted" in box.agent(2).log.read_text()
    wait_for(lambda: {r["forward"] for r in by_service(box, 2).values()} == {"on"}, "both forward")
    box.set_next_hops([2])
    assert {family: survivors(some) for family, some in connections.items()} == {4: FEW, 6: FEW}
