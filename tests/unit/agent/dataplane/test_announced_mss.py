# SPDX-License-Identifier: BSD-2-Clause
"""Tests the effect of [dataplane] mss for each address family, and its position in the BPF maps."""

from __future__ import annotations

import struct
from ipaddress import IPv4Address
from typing import Final

import pytest

from pyxdp_gossip._native import NO_TEMPLATE
from pyxdp_gossip.agent.dataplane.settings import (
    DataplaneSettings,
    announced_mss,
    config_for_programs,
)
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.session import Service

MSS: Final = struct.Struct("<HH10x")  # the end of struct xg_config
MSS_MIN, MSS_MAX = 88, 32767  # TCP_MIN_MSS and MAX_TCP_WINDOW of the kernel


@pytest.mark.parametrize(
    ("mtu", "expected"),
    [
        (1500, (1416, 1396)),
        (1544, (1460, 1440)),
        (9000, (8916, 8896)),
        (65535, (MSS_MAX, MSS_MAX)),
        (100, (MSS_MIN + 20, MSS_MIN)),
    ],
)
def test_auto_mss_fits_the_mtu_with_the_outer_headers(mtu: int, expected: tuple[int, int]) -> None:
    assert announced_mss("auto", mtu, 44) == expected


def test_numeric_mss_applies_to_both_families_and_none_is_no_limit() -> None:
    assert announced_mss(1200, 1500, 44) == (1200, 1200)
    assert announced_mss(None, 1500, 44) == (0, 0)


def test_mss_is_at_the_end_of_the_bpf_configuration() -> None:
    service = Service(IPv4Address("198.51.100.1"), 443, "tcp")
    config = Config.lan(
        host_id=3,
        interface="eth0",
        services=[service],
        group="239.192.7.1:7946",
        insecure=True,
        tables={"dataplane": {"mss": "auto", "flood_rate_pps": 1, "too_big_rate_pps": 1000}},
    )
    bpf_config = config_for_programs(
        DataplaneSettings(config, IPv4Address("10.8.0.13"), {service: 0}),
        netns_cookie=7,
        flood_template=NO_TEMPLATE,
        mac=bytes(6),
        copies=(),
        mtu=1500,
        has_loops=True,
        is_tracked=True,
    )
    assert (bpf_config.mss4, bpf_config.mss6) == (1416, 1396)
    packed = bpf_config.pack()
    assert MSS.unpack(packed[-MSS.size :]) == (1416, 1396)
    # The fields are the heartbeat, the network namespace, and the rate limits' intervals in ns.
    assert struct.unpack_from("<QQQQQQ", packed) == (0, 7, 100_000, 10**9, 1_000_000, 0)
