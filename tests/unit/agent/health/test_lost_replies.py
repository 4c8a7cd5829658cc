# SPDX-License-Identifier: BSD-2-Clause
"""Tests that lost replies are reported only if a slow link or a vanished client is ruled out."""

from __future__ import annotations

from dataclasses import replace
from ipaddress import ip_address
from unittest.mock import Mock

import pytest

from pyxdp_gossip.agent.health import lost_replies
from pyxdp_gossip.agent.health.lost_replies import INTERVAL_NS, LostRepliesCheck
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux.netlink.tcp_info import TcpInfo
from tests.unit.gossip.scripted_pop import HTTP

CLIENT = ip_address("203.0.113.9")
BEFORE = TcpInfo(timeouts=0, bytes_acked=1000, segments_in=10)
STALLED = BEFORE._replace(timeouts=2, segments_in=11)
VANISHED = BEFORE._replace(timeouts=5)
SLOW = STALLED._replace(bytes_acked=1001)


class Kernel:
    """A fake kernel with one forwarded connection per item of `sockets`, indexed by client port."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.sockets: list[TcpInfo | None] = []
        self.tcp_info = Mock(side_effect=lambda _service, _client, port: self.sockets[port])
        self.services = {0: HTTP}
        self._check = LostRepliesCheck(self, self.services)
        monkeypatch.setattr(lost_replies, "tcp_info", self.tcp_info)

    def forwarded_here(self, most: int) -> list[tuple[int, object, int]]:
        return [(0, CLIENT, port) for port in range(len(self.sockets))][:most]

    def check(self, sockets: list[TcpInfo | None], now: int) -> bool:
        self.sockets = sockets
        return self._check.check(now)


@pytest.fixture
def kernel(monkeypatch: pytest.MonkeyPatch) -> Kernel:
    return Kernel(monkeypatch)


@pytest.mark.parametrize(
    ("after", "is_reported"),
    [
        pytest.param([STALLED] * 3, True, id="three stall"),
        pytest.param([STALLED] * 3 + [BEFORE, VANISHED, None], True, id="beside idle ones"),
        pytest.param([STALLED] * 2 + [BEFORE, VANISHED, None], False, id="two stall"),
        pytest.param([STALLED] * 20 + [SLOW], False, id="one makes progress"),
        pytest.param([VANISHED] * 20, False, id="the clients have vanished"),
        pytest.param([STALLED._replace(timeouts=1)] * 20, False, id="a single timeout"),
        pytest.param([STALLED._replace(timeouts=0)] * 20, False, id="uploads"),
    ],
)
def test_report_needs_three_stalled_connections_and_no_progress(
    kernel: Kernel, after: list[TcpInfo | None], is_reported: bool
) -> None:
    assert not kernel.check([BEFORE] * len(after), 0)
    assert kernel.check(after, INTERVAL_NS) is is_reported


def test_a_connection_counts_only_if_it_is_in_both_samples(kernel: Kernel) -> None:
    assert not kernel.check([BEFORE] * 2, 0)
    assert not kernel.check([STALLED] * 20, INTERVAL_NS)


def test_two_samples_are_an_interval_apart(kernel: Kernel) -> None:
    kernel.check([BEFORE] * 3, 0)
    assert not kernel.check([STALLED] * 3, INTERVAL_NS - 1)
    assert kernel.tcp_info.call_count == 3
    assert kernel.check([STALLED] * 3, INTERVAL_NS)


def test_sessions_of_udp_and_of_removed_services_are_not_queried(kernel: Kernel) -> None:
    kernel.services[0] = replace(HTTP, protocol="udp")
    kernel.check([BEFORE], 0)
    kernel.services.clear()
    kernel.check([BEFORE], INTERVAL_NS)
    kernel.tcp_info.assert_not_called()


def test_a_kernel_without_inet_diag_causes_no_error(kernel: Kernel) -> None:
    kernel.tcp_info.side_effect = HostError("no inet_diag")
    assert not kernel.check([BEFORE] * 3, 0)
