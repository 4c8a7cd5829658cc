# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a reload applies all live settings or none, and that they stay in effect."""

from __future__ import annotations

import threading
import time
from dataclasses import replace
from ipaddress import ip_address, ip_network
from unittest.mock import Mock

import pytest

from pyxdp_gossip import Config, ConfigError, HostError, MemberState, Node, Service
from pyxdp_gossip.config.announce import AnnounceConfig
from pyxdp_gossip.config.key_file import Key
from pyxdp_gossip.config.schema import live_values
from tests.kernel import nodes
from tests.kernel.dataplane_fixture import own_namespaces
from tests.kernel.namespaces import connect
from tests.waiting import WAIT_TIMEOUT_S, wait_for

hosts = nodes.hosts

TABLE = 88
ADDED = Service("198.51.100.3", 4001, "udp", sessions="auto")
IN_CONTAINER = Service("198.51.100.2", 80, "tcp")
LIVE = {
    "gossip": {"expect": 1},
    "dataplane": {
        "forward": "observe",
        "hand_off": True,
        "hand_off_exempt": (ip_network("203.0.113.0/24"),),
    },
}


def changed(config, *services):
    """Returns a configuration in which every live setting differs."""
    keys = Key(2, bytes(range(1, 33))), *config.gossip.keys
    return replace(
        config,
        gossip=replace(config.gossip, keys=keys, **LIVE["gossip"]),
        dataplane=replace(config.dataplane, **LIVE["dataplane"]),
        services=(ADDED, *services),
        announce=AnnounceConfig(table=TABLE, check="none"),
    )


def effects(node):
    """Returns what shows each live setting, from the parts that use it."""
    status, agent = node.status(), node._runner.agent
    return {
        "key": agent.core._envelope._key_id,
        "services": [row["service"] for row in status["services"]],
        "announce": [route["vip"] for route in agent.serving.announced()],
        "expect": "alone" in [problem["code"] for problem in status["problems"]],
        "forward": {service.forward for service in agent.dataplane.settings.services},
        "hand_off": status["hand_off"],
        "hand_off_exempt": agent.dataplane.maps.hand_off.exempt,
    }


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    folder = tmp_path_factory.mktemp("hosts")
    with own_namespaces() as make, nodes.two_hosts(make, folder) as (host, other):
        connect(host.namespace, "c0", other.namespace, "eth0")
        host.namespace.ip(f"route add {IN_CONTAINER.vip}/32 dev c0")
        host.tables["service"] = nodes.SERVICES[:1]
        host.configure({"gossip": {"expect": 2, "preset": "loopback"}})
        with nodes.running(host) as node:
            yield host, node


@pytest.fixture
def node(shared):
    _, node = shared
    yield node
    assert node._runner.reload(node.config)["waits"] == []


def test_reload_with_a_refused_service_changes_nothing(node):
    before = effects(node)
    with pytest.raises(ConfigError, match="routed out through c0"):
        node._runner.reload(changed(node.config, IN_CONTAINER))
    assert effects(node) == before


@pytest.mark.parametrize(
    "request_of_kernel",
    [
        "agent.dataplane.dataplane.Dataplane.prepare_services",
        "agent.proxy_state.announcing.routes_of",
        "agent.announce.announcer.sorted_routes",
    ],
)
def test_reload_that_the_kernel_refuses_changes_nothing(node, request_of_kernel):
    before = effects(node)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(f"pyxdp_gossip.{request_of_kernel}", Mock(side_effect=HostError("refused")))
        with pytest.raises(HostError, match="refused"):
            node._runner.reload(changed(node.config))
    assert effects(node) == before
    assert "pyxdp-gossip-announce" not in [thread.name for thread in threading.enumerate()]


def test_reload_applies_every_live_key(node):
    before = effects(node)
    for table, values in LIVE.items():
        assert live_values(getattr(node.config, table)).keys() == values.keys() <= before.keys()
    assert node._runner.reload(changed(node.config)) == {
        "added": [str(ADDED)],
        "removed": before["services"],
        "waits": [],
        "keys": [2, 1],
    }
    assert [name for name, value in effects(node).items() if value == before[name]] == []


@pytest.mark.parametrize(
    ("edit", "table"), [({"sessions": "none"}, "[service]"), ({"quic": True}, "[quic]")]
)
def test_change_of_an_added_service_is_reported_until_it_applies(node, edit, table):
    def waits(*services):
        return node._runner.reload(replace(node.config, services=services))["waits"]

    edited = replace(ADDED, **edit)
    assert waits(ADDED) == []
    assert waits(edited) == waits(edited) == [table]
    assert waits() == waits(edited) == []


def test_failed_withdrawal_is_reported_and_the_next_reload_repeats_it(shared, node):
    def is_announced():
        return f"table {TABLE}" in shared[0].namespace.ip("route show table all")

    node._runner.reload(changed(node.config))
    wait_for(is_announced, "the route")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(
            "pyxdp_gossip.agent.announce.routes.remove_route", Mock(side_effect=HostError(""))
        )
        with pytest.raises(HostError, match="settings were applied, but table 88"):
            node._runner.reload(node.config)
    assert is_announced()
    node._runner.reload(node.config)
    assert not is_announced()


@pytest.mark.slow
def test_long_reload_neither_times_out_nor_silences_the_agent(hosts, monkeypatch):
    with nodes.both(hosts) as (node, peer):
        seen = set()

        def clear_slowly(_slots):
            time.sleep(0.03)
            seen.add(peer.members()[1])

        monkeypatch.setattr(node._runner.agent.dataplane.maps, "clear_counters", clear_slowly)
        monkeypatch.setattr("pyxdp_gossip.agent.thread.CALL_TIMEOUT_S", 3)
        services = [Service(ADDED.vip, 1 + index, "tcp") for index in range(4096)]
        assert len(node._runner.reload(replace(node.config, services=services))["added"]) == 4096
        assert seen - {MemberState.SUSPECT} == {MemberState.ALIVE}


def test_keys_are_refused_in_a_pop_without_encryption(hosts):
    host, _ = hosts
    host.configure({"gossip": {"key_file": None, "insecure": True}})
    with nodes.running(host) as node:
        before = effects(node)["key"]
        with pytest.raises(ConfigError, match="insecure = true"):
            node.change_keys(Key(2, bytes(range(32))))
        assert effects(node)["key"] == before


@pytest.mark.slow
def test_live_settings_survive_the_choice_of_another_id(hosts):
    first, second = hosts
    taken = int(ip_address(second.address)) & 0xFFFF
    nodes.configure(first, id=taken)
    identity = {"id": None, "id_file": str(second.folder / "host-id")}
    second.configure({"host": identity})
    start = Config.load(second.config)
    gossip = replace(start.gossip, timing=replace(start.gossip.timing, alone_ms=20_000))
    node, gone = Node(replace(start, gossip=gossip)), ip_address("10.244.0.9")
    config = changed(node.config, IN_CONTAINER)
    with nodes.running(first) as peer:
        peer.change_keys(config.gossip.keys[0])  # The hosts meet only once both have this key.
        second.namespace.run(node.start)
        try:
            node._runner.reload(replace(config, gossip=node.config.gossip))
            node.change_announce(config.announce, ADDED)
            node.set_backends(gone=[gone], unserved=ADDED)
            node.change_expect(1)
            before = effects(node)
            assert node.host_id == taken
            node.change_keys(config.gossip.keys)
            wait_for(lambda: node.host_id != taken, "another id")
            node.wait_synced(WAIT_TIMEOUT_S)
            assert effects(node) == before | {"key": 2}
            agent = node._runner.agent
            assert agent.serving.without_backend == {ADDED}
            assert list(agent.dataplane.maps.by_name["gone_backends"].each_key())
            assert node._runner.reload(config)["waits"] == []
        finally:
            node.stop(stay_attached=False)
