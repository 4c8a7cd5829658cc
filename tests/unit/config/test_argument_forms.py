# SPDX-License-Identifier: BSD-2-Clause
"""Tests the forms in which a program may pass a configuration, its services and its keys."""

from dataclasses import replace
from ipaddress import ip_address

import pytest

import pyxdp_gossip as xg

VIP = "198.51.100.1"
TCP, UDP, TCP6 = xg.Service.tcp(VIP, 443), xg.Service.udp(VIP, 443), xg.Service.tcp("fd00::1", 80)
SECRET = b"0123456789abcdef" * 2
TABLES = {
    "host": {"id": 3, "interface": "eth0"},
    "gossip": {"group": "239.192.7.1:6079", "insecure": True},
    "service": [{"vip": VIP, "port": 443, "protocol": "tcp"}],
}


def lan(services=TCP, **more):
    more = more or {"insecure": True}
    return xg.Config.lan(interface="eth0", group="239.192.7.1:6079", services=services, **more)


@pytest.mark.parametrize(
    ("given", "services"),
    [
        ([(VIP, 443)], [TCP]),
        ((VIP, 443), [TCP]),
        ((ip_address(VIP), 443), [TCP]),
        ((VIP, 443, "udp"), [UDP]),
        (("fd00::1", 80, 0, 0), [TCP6]),
        (((VIP, 443), ("fd00::1", 80)), [TCP, TCP6]),
        ((f"{VIP}:443", UDP), [TCP, UDP]),
    ],
)
def test_tuple_is_a_service(given, services):
    assert list(lan(given).services) == services
    assert list(replace(lan(), services=given).services) == services
    session = xg.Session(services[-1].vip, 9, services[-1].vip, services[-1].port, "tcp")
    session = replace(session, protocol=services[-1].protocol)
    assert xg.session_key(session, given) == xg.session_key(session, services)


@pytest.mark.parametrize(
    ("service", "message"),
    [
        ((VIP,), "expected a Service"),
        ([VIP, 443], "expected a Service"),
        (443, "expected a Service"),
        ((VIP, 0), "the port must be"),
        ((VIP, 443, "sctp"), "expected 'tcp' or 'udp'"),
        (("example.com", 443), "expected an IPv4 or IPv6 address"),
    ],
)
def test_invalid_service_is_rejected(service, message):
    with pytest.raises(ValueError, match=message):
        lan([service])


@pytest.mark.parametrize(
    "keys", [SECRET, [SECRET], SECRET.decode(), [(1, SECRET)], xg.Key(1, SECRET.decode()), 1]
)
def test_keys_of_another_type_are_rejected_without_showing_them(keys):
    for use in (lambda: lan(keys=keys), lambda: xg.Node(TABLES).change_keys(keys)):
        with pytest.raises(TypeError, match=r"expected Key\(id, secret\)") as caught:
            use()
        assert SECRET.decode() not in str(caught.value)


def test_mapping_is_a_configuration():
    assert xg.Node(TABLES).config == xg.Config.from_dict(TABLES)
    with pytest.raises(xg.ConfigError, match=r"`interface`.*belongs in \[host\]"):
        xg.Node({"interface": "eth0"})


@pytest.mark.parametrize(
    "call",
    [
        lambda: xg.Node(None),
        lambda: xg.Node([TABLES]),
        lambda: xg.AsyncNode(lan()),
        lambda: xg.Config.from_dict("pop.toml"),
        lambda: xg.Node(TABLES).change_announce({"table": 88}, TCP),
    ],
)
def test_configuration_of_another_type_is_rejected(call):
    with pytest.raises(TypeError, match=r"is of type \w+, expected"):
        call()
