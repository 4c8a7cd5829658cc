# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the agent reattaches the XDP program if a driver loses it in a device reset."""

from __future__ import annotations

from ipaddress import ip_address
from types import SimpleNamespace
from typing import Any

import pytest

from pyxdp_gossip.agent.network.interfaces import InterfaceMonitor
from pyxdp_gossip.linux import netlink


class Host:
    """A fake interface whose driver can reset it, together with its fake data path."""

    def __init__(self, driver: str) -> None:
        self.driver = driver
        self.resets = 1
        self.renewed = 0
        self.attachments = self
        self.settings = SimpleNamespace(config=SimpleNamespace())
        self.settings.config.host = SimpleNamespace(uplinks=("eth0",))

    def link(self, name: str = "eth0") -> netlink.Link:
        return netlink.Link(
            2, name, bytes(6), 1500, True, self.driver, 1, 1, carrier_changes=2 * self.resets
        )

    def has_interface(self, _uplink: object) -> bool:
        return True

    def for_uplink(self, _uplink: object) -> Any:
        return SimpleNamespace(flood_group=None)

    def renew_program(self, _uplink: object) -> None:
        self.renewed += 1


@pytest.mark.parametrize(("driver", "renewed"), [("vmxnet3", [1, 1, 2, 2]), ("igb", [0, 0, 0, 0])])
def test_program_is_reattached_after_each_device_reset(
    monkeypatch: pytest.MonkeyPatch, driver: str, renewed: list[int]
) -> None:
    host: Any = Host(driver)
    monkeypatch.setattr(netlink, "link", host.link)
    monkeypatch.setattr("socket.if_indextoname", lambda _: "eth0")
    uplink: Any = SimpleNamespace(name="eth0", link=host.link(), device=host.link())
    uplink.latest = uplink.link
    gossip: Any = SimpleNamespace()
    monitor = InterfaceMonitor(uplink, ip_address("10.8.0.1"), host, gossip, lambda _: None)
    seen = []
    for resets in (1, 1, 2, 2):
        host.resets = resets
        assert monitor.check()
        seen.append(host.renewed)
    assert seen == renewed
