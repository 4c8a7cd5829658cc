# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the default limits on floods count the copies, and that an operator's do not."""

from __future__ import annotations

import pickle
from dataclasses import replace
from ipaddress import IPv4Address

import pytest

from pyxdp_gossip._native import NO_TEMPLATE
from pyxdp_gossip.agent.dataplane.settings import DataplaneSettings, config_for_programs
from pyxdp_gossip.agent.health.load import Load
from pyxdp_gossip.agent.health.monitor import HostView
from pyxdp_gossip.agent.health.report import flood_limit_use
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.session import Service
from pyxdp_gossip.units import NS_PER_S

SERVICE = Service(IPv4Address("198.51.100.1"), 443, "tcp")


def configured(**dataplane: int) -> Config:
    return Config.lan(
        host_id=3,
        interface="eth0",
        services=[SERVICE],
        members=["10.8.0.11"],
        insecure=True,
        tables={"dataplane": dataplane},
    )


def rates(config: Config, copies: int) -> list[int]:
    """Returns the floods a second that the XDP program allows for new and for known flows."""
    published = config_for_programs(
        DataplaneSettings(config, IPv4Address("10.8.0.13"), {SERVICE: 0}),
        netns_cookie=7,
        flood_template=NO_TEMPLATE,
        mac=bytes(6),
        copies=range(copies),
        mtu=1500,
        has_loops=True,
        is_tracked=True,
    )
    return [NS_PER_S // interval for interval in published.rate_interval_ns[:2]]


@pytest.mark.parametrize("copies", [0, 1, 16])
def test_default_limits_apply_in_full_with_few_copies(copies: int) -> None:
    assert rates(configured(), copies) == [10_000, 50_000]


@pytest.mark.parametrize("copies", [17, 49, 199, 766])
def test_copies_at_the_default_limits_do_not_grow_with_the_pop(copies: int) -> None:
    packets = [rate * copies for rate in rates(configured(), copies)]
    assert packets == pytest.approx([160_000, 800_000], rel=0.01)


def test_set_limit_counts_floods_even_if_it_equals_the_default() -> None:
    assert rates(configured(flood_rate_pps=50_000), 199) == [804, 50_000]
    config = configured()
    config = replace(config, dataplane=replace(config.dataplane, flood_new_rate_pps=10_000))
    assert rates(config, 199) == rates(pickle.loads(pickle.dumps(config)), 199) == [10_000, 4020]


def test_setting_a_limit_to_its_default_waits_for_a_restart() -> None:
    assert configured().waits_for_restart(configured(flood_rate_pps=50_000)) == ["[dataplane]"]


def test_status_shows_the_use_of_the_lowered_limit() -> None:
    view = HostView(0, configured(), [], [], [], Load(0, 2010, {}), (0, 0), 0, flood_copies=199)
    assert flood_limit_use(view) == 500
