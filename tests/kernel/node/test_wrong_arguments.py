# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a wrong argument raises in the caller, and leaves the node running."""

import inspect
from dataclasses import replace
from ipaddress import ip_network

import pytest

from pyxdp_gossip import Config, ConfigError, Key, MemberState, Node, Service, SessionTable
from pyxdp_gossip.config.announce import AnnounceConfig
from tests.kernel import nodes
from tests.waiting import WAIT_TIMEOUT_S, wait_for

hosts = nodes.hosts
CLIENT, UDP = "203.0.113.9", Service.udp("198.51.100.1:4000")
KEY, ANNOUNCE = Key(1, bytes(32)), AnnounceConfig(table=88)
JUNK = ["3", object(), [None]]
SERVICES = [*JUNK, *(replace(UDP, **{name: "yes"}) for name in ("forward", "sessions", "check"))]
KEYS = [[], Key(0, bytes(32)), Key(1 << 16, bytes(32)), Key(2, b"short"), [KEY, Key(1, b"x" * 32)]]
TABLES = [
    replace(ANNOUNCE, **change)
    for change in ({"rise": "2"}, {"interval_s": 0}, {"table": 254}, {"checks": {UDP: "yes"}})
]
# Maps each method to its parameters, each with a valid value and then the wrong ones.
ARGUMENTS = {
    "stop": {"stay_attached": [None, "leave"]},
    "wait": {"timeout_s": [0, *JUNK]},
    "wait_synced": {"timeout_s": [0]},  # A synced node does not use the timeout.
    "owner": {"session": [nodes.QUIC4, *JUNK]},
    "claim": {"session": [nodes.QUIC4, *JUNK]},
    "release": {"session": [nodes.QUIC4, *JUNK]},
    "find": {"client": [CLIENT, *JUNK], "port": [1, -1, *JUNK]},
    "history": {
        "client": [CLIENT, *JUNK],
        "port": [1, 1 << 16, *JUNK],
        "since": [0, 1e30, float("nan"), *JUNK],
    },
    "forget": {"host": [2, -1, 2.5, *JUNK]},
    "change_expect": {"expect": [2, -1, 2.5, 1 << 70, *JUNK]},
    "explain": {"frame": [bytes(60), *JUNK]},
    "forwarder": {
        "table4": [SessionTable(4, sessions=1), *JUNK],
        "table6": [None, *JUNK],
        "services": [UDP, *JUNK],
    },
    "drain": {"persist": [False, "false"]},
    "change_keys": {"keys": [KEY, *KEYS, *JUNK]},
    "change_services": {"services": [UDP, *SERVICES], "remove": [False, "no"]},
    "change_announce": {"config": [ANNOUNCE, *TABLES, *JUNK], "services": [UDP, *SERVICES]},
    "change_hand_off": {"is_on": [True, "false"], "exempt": [(), *JUNK]},
    "set_backends": {"gone": [(), *JUNK], "unserved": [(), *JUNK]},
}


def test_each_parameter_of_node_is_listed():
    for name, method in inspect.getmembers(Node, inspect.isfunction):
        if not name.startswith("_"):
            assert [*inspect.signature(method).parameters][1:] == [*ARGUMENTS.get(name, ())], name


def keyed_node(host):
    config = Config.load(host.config)
    return Node(replace(config, gossip=replace(config.gossip, insecure=False, keys=(KEY,))))


def test_wrong_arguments_raise_and_leave_the_node_running(hosts):
    node, peer = map(keyed_node, hosts)
    try:
        for host, member in zip(hosts, (node, peer), strict=True):
            host.namespace.run(member.start)
            member.wait_synced(WAIT_TIMEOUT_S)
        for method, parameters in ARGUMENTS.items():
            valid = {name: values[0] for name, values in parameters.items()}
            for name, (_, *wrong) in parameters.items():
                for value in wrong:
                    print(method, name, value)
                    with pytest.raises((TypeError, ValueError, ConfigError)):
                        getattr(node, method)(**valid | {name: value})
        assert len(node.status()["services"]) == len(nodes.SERVICES)
        node.change_expect(2)
        node.change_keys(KEY)
        node.change_announce(replace(ANNOUNCE, interval_s=0.5), UDP)
        node.change_hand_off(False, ip_network("10.0.0.0/16"))
        node.claim(nodes.QUIC4)
        wait_for(lambda: peer.owner(nodes.QUIC4) == 1, "the claim")
        peer.stop(stay_attached=False)
        nodes.wait_for_state(node, 2, MemberState.LEFT)
        node.forget(2.0)
        assert node.members() == {}
    finally:
        peer.stop(stay_attached=False)
        node.stop(stay_attached=False)
    assert node.failure is None
