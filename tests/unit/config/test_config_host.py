# SPDX-License-Identifier: BSD-2-Clause
"""Tests the [host] table of the configuration, with one interface or several."""

from __future__ import annotations

from ipaddress import IPv4Address
from typing import Any

import pytest

from pyxdp_gossip.config.config import Config
from pyxdp_gossip.errors import ConfigError
from pyxdp_gossip.session import Service

OTHERS = {"members": ["10.99.0.2"], "port": 7946}
GROUP = {"group": "239.192.7.1:7946"}
ADDRESS = "10.99.0.1"


def load(host: dict[str, Any], gossip: dict[str, Any] = OTHERS) -> Config:
    return Config.from_dict(
        {
            "host": {"id": 1, **host},
            "gossip": {**gossip, "insecure": True},
            "service": [{"vip": "198.51.100.1", "port": 443, "protocol": "tcp"}],
        }
    )


@pytest.mark.parametrize(
    ("host", "uplinks"),
    [
        ({"interface": "eth0"}, ("eth0",)),
        ({"interfaces": ["eth0"]}, ("eth0",)),
        ({"interfaces": ["eth0", "eth1"], "address": ADDRESS}, ("eth0", "eth1")),
        (
            {"interface": "eth1", "interfaces": ["eth0", "eth1"], "address": ADDRESS},
            ("eth1", "eth0"),
        ),
    ],
)
def test_the_interface_is_the_first_uplink(host: dict[str, Any], uplinks: tuple[str, ...]) -> None:
    config = load(host).host
    assert (config.interface, config.uplinks) == (uplinks[0], uplinks)


@pytest.mark.parametrize(
    ("host", "gossip", "said"),
    [
        ({"interfaces": ["eth0", "an interface"]}, OTHERS, "[host] interfaces: 'an interface'"),
        ({"interface": "eth2", "interfaces": ["eth0"]}, OTHERS, "add eth2"),
        ({"interfaces": ["eth0", "eth1"]}, OTHERS, "[host] address: "),
        ({"interfaces": ["eth0", "eth1"], "address": ADDRESS}, GROUP, "`members`"),
    ],
)
def test_contradictory_interface_settings_are_refused(
    host: dict[str, Any], gossip: dict[str, Any], said: str
) -> None:
    with pytest.raises(ConfigError) as refusal:
        load(host, gossip)
    assert said in str(refusal.value)


def test_config_lan_accepts_several_interfaces() -> None:
    config = Config.lan(
        host_id=1,
        interface="eth0",
        interfaces=["eth0", "eth1"],
        address=ADDRESS,
        services=[Service(IPv4Address("198.51.100.1"), 443, "tcp")],
        insecure=True,
        **OTHERS,
    )
    assert config.host.uplinks == ("eth0", "eth1")
