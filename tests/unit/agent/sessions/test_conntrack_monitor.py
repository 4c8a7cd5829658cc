# SPDX-License-Identifier: BSD-2-Clause
"""Tests when the BPF programs look up packets in the kernel's connection tracking."""

from __future__ import annotations

import pytest

from pyxdp_gossip.agent.sessions.nat import QUIET_NS, ConntrackMonitor
from pyxdp_gossip.linux import netlink


def test_conntrack_lookup_is_enabled_at_once_and_disabled_after_a_quiet_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    enabled: list[bool] = []
    monitor = ConntrackMonitor(enabled.append, now=5)
    for tracked, now in ((0, 6), (0, 5 + QUIET_NS), (1, 6 + QUIET_NS), (0, 7 + QUIET_NS)):
        monkeypatch.setattr(netlink, "tracked_connections", lambda count=tracked: count)
        monitor.check(now)
    assert enabled == [True, False, True, True]
