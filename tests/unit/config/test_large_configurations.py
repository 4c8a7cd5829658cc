# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the work for a configuration grows no faster than its size."""

from __future__ import annotations

from ipaddress import ip_address, ip_network
from unittest.mock import Mock

import pytest

from pyxdp_gossip.config import service, value_types
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.errors import ConfigError
from pyxdp_gossip.session import Service

FIRST = ip_address("10.1.0.0")


def services_of(*tables):
    rows = [{"vip": str(FIRST), "port": 80, "protocol": "tcp", **table} for table in tables]
    return Config.from_dict({"gossip": {"insecure": True}, "service": rows}).services


@pytest.mark.parametrize(
    ("tables", "count"),
    [
        ([{"vip": ["10.0.0.0/24", str(FIRST + number)]} for number in range(100)], 356),
        ([{"port": f"1-{last}"} for last in range(1, 301)], 300),
    ],
)
def test_service_is_built_once_however_many_tables_list_it(monkeypatch, tables, count):
    monkeypatch.setattr(service, "Service", built := Mock(wraps=Service))
    assert len(services_of(*tables)) == count
    assert built.call_count == 2 * count  # Each is built without and with its options.


def test_overlapping_port_ranges_keep_their_order():
    found = services_of({"port": ["5-6", "3-8", 6, 1]})
    assert [each.port for each in found] == [5, 6, 3, 4, 7, 8, 1]


def test_oversized_list_of_vips_is_not_read_to_its_end(monkeypatch):
    monkeypatch.setattr(value_types, "ip_network", parse := Mock(wraps=ip_network))
    with pytest.raises(ConfigError, match="vip: has more than 8,192 different entries"):
        services_of({"vip": [str(FIRST + number) for number in range(20_000)]})
    assert parse.call_count == 8193


def test_longest_list_of_nested_and_repeated_prefixes_is_accepted():
    whole = ip_network("10.0.0.0/20")
    vips = [str(prefix) for bits in range(13) for prefix in whole.subnets(bits)]
    assert [each.vip for each in services_of({"vip": vips + vips[:9]})] == list(whole)


def test_address_without_its_closing_bracket_is_scanned_once():
    with pytest.raises(ConfigError, match="expected an IPv4 or IPv6 address"):
        services_of({"vip": "[" + ":" * 4_000_000})


def test_overlong_name_of_a_credential_is_refused():
    with pytest.raises(ConfigError, match="File name too long"):
        Config.from_dict({"gossip": {"key_file": "/run/credentials/" + "k" * 5000}})


def test_oversized_list_of_exempt_clients_is_not_read_to_its_end():
    exempt = [*(str(FIRST + number) for number in range(65)), "wrong"]
    with pytest.raises(ConfigError, match="hand_off_exempt: has more than 64 different"):
        Config.from_dict({"gossip": {"insecure": True}, "dataplane": {"hand_off_exempt": exempt}})
