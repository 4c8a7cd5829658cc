# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a node draws no conclusions from a lack of descriptors or of conntrack entries."""

from __future__ import annotations

import errno
import re
import socket
import subprocess
from unittest.mock import Mock

import pytest

from pyxdp_gossip import HostError, MemberState, Node
from pyxdp_gossip.agent.dataplane.maps.table_memory import memory_limit
from pyxdp_gossip.agent.runtime import housekeeping
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.bpf import dispatcher
from pyxdp_gossip.linux.netlink import conntrack, flood_group
from tests.kernel import nodes
from tests.kernel.agent_host import DEVICE, AgentHost
from tests.kernel.namespaces import command, ping
from tests.kernel.nodes import Pair, both, running, wait_for_state
from tests.kernel.shortage import no_descriptors
from tests.waiting import wait_for
from tools.paths import ROOT

pytestmark = pytest.mark.slow

host, hosts = nodes.host, nodes.hosts
VIP = "198.51.100.1"
ROUNDS_S = 5  # This covers several rounds of the announcer, the probes and the housekeeping.
# nf_conntrack_max applies to the whole machine, so a rule drops what a full table would.
DROP_TRACKED = """table inet full {
    chain in { type filter hook input priority -1; meta l4proto udp ct state != untracked drop; }
    chain out { type filter hook output priority -1; meta l4proto udp ct state != untracked drop; }
}"""


def nft(host: AgentHost, rules: str) -> None:
    command("ip", "netns", "exec", host.namespace.name, "nft", rules)


def codes(node: Node) -> set[str]:
    return {problem["code"] for problem in node.status()["problems"]}


def test_node_without_descriptors_stays_ready_and_attached(host, monkeypatch) -> None:
    monkeypatch.setattr(housekeeping, "REATTACH_INTERVAL_NS", 0)
    host.configure({"service": {}, "announce": {"table": 7946}})
    host.namespace.ip(f"addr add {VIP}/32 dev lo")
    with host.namespace.run(socket.create_server, (VIP, 80)), running(host) as node:
        wait_for(lambda: "proto 88" in host.namespace.ip("-N route show table all"), "the route")
        wait_for(lambda: node.is_ready, "readiness")
        with no_descriptors():
            assert not node.wait(ROUNDS_S), node.failure
            assert node.is_ready
            assert codes(node) - {"alone"} == {"no_descriptors"}


def test_node_without_descriptors_catches_up_with_the_network(host: AgentHost) -> None:
    host.namespace.ip(f"addr add {VIP}/32 dev lo")
    batch = ["ip", "-n", host.namespace.name, "-batch", "-"]
    with running(host) as node, subprocess.Popen(batch, stdin=subprocess.PIPE, bufsize=0) as ip:
        with no_descriptors():
            ip.stdin.write(f"addr del {VIP}/32 dev lo\nlink set {DEVICE} down\n".encode())
            assert not node.wait(ROUNDS_S), node.failure
        wait_for(lambda: codes(node) >= {"vip_gone", "interface_down"}, "both problems")


def test_node_survives_losing_its_last_descriptor_within_a_refresh(host, monkeypatch) -> None:
    read = Mock(side_effect=OSError(errno.EMFILE, "Too many open files"))
    with running(host) as node:
        monkeypatch.setattr(flood_group, "group_members", read)
        host.namespace.ip(f"addr add {VIP}/32 dev lo")
        wait_for(lambda: node.failure or read.call_count > 3, "the retries")
        assert node.failure is None


def test_unreadable_dispatcher_does_not_count_as_detached(host: AgentHost) -> None:
    def query() -> None:
        index = netlink.index_of(DEVICE)
        assert dispatcher.mode_on(index) is None
        with no_descriptors():
            dispatcher.mode_on(index)

    with running(host), pytest.raises(HostError, match="Too many open files"):
        host.namespace.run(query)


def test_queries_without_descriptors_raise_instead_of_guessing() -> None:
    device = netlink.link("lo")
    for query, arguments in (
        (netlink.current_mtu, [device]),
        (netlink.stack_tx_queues, [device]),
        (netlink.rx_ring_size, ["lo"]),
        (memory_limit, []),
    ):
        with pytest.raises(HostError, match="Too many open files"), no_descriptors():
            query(*arguments)


def test_full_conntrack_accuses_no_peer_but_a_firewall_does(hosts, tmp_path, monkeypatch) -> None:
    (tmp_path / "max").write_text("1\n")
    with both(hosts) as (node, _):
        monkeypatch.setattr(conntrack, "MAX_PATH", str(tmp_path / "max"))
        nft(hosts[0], "table inet t { chain c { type filter hook input priority 0; ct mark 0; }; }")
        hosts[0].namespace.exec("sysctl -qw net.netfilter.nf_conntrack_icmp_timeout=600")
        ping(hosts[0].namespace, hosts[1].address)  # This entry fills the table.
        nft(hosts[0], DROP_TRACKED)
        wait_for_state(node, 2, MemberState.SUSPECT)
        assert not node.wait(ROUNDS_S)
        assert node.members()[2] is MemberState.SUSPECT
        assert codes(node) & {"conntrack_full", "way_to_2"} == {"conntrack_full"}
        monkeypatch.undo()
        wait_for_state(node, 2, MemberState.DEAD)
        assert "conntrack_full" not in codes(node)


def test_documented_firewall_needs_no_conntrack_for_gossip_or_probes(hosts: Pair) -> None:
    [rules] = re.findall(r"```nft\n(.*?)```", (ROOT / "docs/guide/deploy.md").read_text(), re.S)
    nft(hosts[0], rules.replace("6079", "7946") + DROP_TRACKED)  # These hosts gossip on 7946.
    with both(hosts) as (node, other):
        other.stop(stay_attached=True)
        wait_for_state(node, 2, MemberState.SILENT)
