# SPDX-License-Identifier: BSD-2-Clause
"""Tests when the agent queries the kernel again for its routes to the other hosts."""

from __future__ import annotations

from ipaddress import ip_address
from types import SimpleNamespace
from typing import Any

import pytest

from pyxdp_gossip.agent.log.adapter import ErrorThrottle
from pyxdp_gossip.agent.network import underlay as module
from pyxdp_gossip.agent.network.interfaces import InterfaceState
from pyxdp_gossip.agent.network.underlay import Underlay
from pyxdp_gossip.linux import cpu_budget

REFRESH_NS = 20_000_000


class FakeNetwork:
    """A fake interface, routing table and clock. Each refresh takes `REFRESH_NS`."""

    def __init__(self) -> None:
        self.now = 10**12
        self.refreshes = 0
        self.complete = True
        self.error = None
        self.name, self.fault = "eth0", None
        self.state = InterfaceState.UP
        self.lacks_program = False

    def monotonic_ns(self) -> int:
        return self.now

    def thread_time_ns(self) -> int:
        return 0  # A refresh only waits for the kernel.

    def check(self) -> bool:
        return True

    def refresh(self) -> None:
        self.refreshes += 1
        self.now += REFRESH_NS


@pytest.fixture
def ways(monkeypatch: pytest.MonkeyPatch) -> FakeNetwork:
    made = FakeNetwork()
    monkeypatch.setattr(module, "time", made)
    monkeypatch.setattr(cpu_budget, "time", made)
    return made


@pytest.fixture
def underlay(ways: Any) -> Underlay:
    throttle = ErrorThrottle(SimpleNamespace())
    return Underlay(ip_address("10.8.0.1"), [ways], [], ways, throttle)


def test_continuous_refreshes_use_a_tenth_of_the_time(
    ways: FakeNetwork, underlay: Underlay
) -> None:
    begin = ways.now
    while ways.now < begin + 110 * REFRESH_NS:
        if underlay.may_refresh(ways.now):
            underlay.refresh()
        else:
            ways.now += REFRESH_NS // 10
    assert ways.refreshes == 10


def test_refresh_is_polled_only_for_missing_routes_or_interfaces(
    ways: FakeNetwork, underlay: Underlay
) -> None:
    assert not underlay.needs_refresh
    ways.complete = False
    assert underlay.needs_refresh
    ways.complete, ways.state = True, InterfaceState.GONE
    assert underlay.needs_refresh


def test_deleted_interface_is_reported_as_deleted_not_down(
    ways: FakeNetwork, underlay: Underlay
) -> None:
    assert underlay.problems() == {}
    ways.state = InterfaceState.DOWN
    assert "down on eth0" in underlay.problems()["interface_down"].text
    ways.state = InterfaceState.GONE
    assert "eth0 was deleted" in underlay.problems()["interface_down"].text
