# SPDX-License-Identifier: BSD-2-Clause
"""Tests host faults that need a type of device that the other tests do not use."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from pyxdp_gossip.agent.dataplane.checks.host_settings import Setup, offloads
from pyxdp_gossip.agent.dataplane.uplink import Uplink
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.session import Service
from tests.kernel.namespaces import Namespace


@pytest.mark.needs(linux="6.3")
@pytest.mark.parametrize(
    ("mode", "is_one_of_several", "is_named"),
    [("native", True, True), ("native", False, False), ("skb", True, False)],
)
def test_driver_without_xdp_xmit_is_reported_only_with_several_interfaces(
    netns: Callable[[str], Namespace], mode: str, is_one_of_several: bool, is_named: bool
) -> None:
    namespace = netns("a")
    namespace.ip("link add silent0 type bridge")  # A bridge has no ndo_xdp_xmit().
    config = Config.lan(
        host_id=1,
        interface="silent0",
        services=[Service("198.51.100.1", 443, "tcp")],
        members=["10.8.0.12"],
        port=7946,
        insecure=True,
        address="10.8.0.11",
        interfaces=["silent0", "other0"] if is_one_of_several else [],
    )
    found = namespace.run(lambda: list(offloads(Setup(Uplink("silent0"), mode, config, 4, ()))))
    assert ["leave on silent0 are lost" in fault.text for fault in found] == [True] * is_named
