# SPDX-License-Identifier: BSD-2-Clause
"""Tests that `pyxdp-gossip doctor` finds which other hosts reply, and why a host does not."""

from __future__ import annotations

import re
from collections.abc import Callable

import pytest

from pyxdp_gossip.api.client import read_status
from tests.kernel import nodes
from tests.kernel.agent_host import DEVICE, AgentHost
from tests.kernel.cases import full
from tests.kernel.host_commands import doctor, lines
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

hosts = nodes.hosts


def test_host_replies_to_doctor_without_adding_it_as_a_member(hosts: nodes.Pair) -> None:
    here, there = hosts
    with nodes.running(there) as node:
        wait_for(
            lambda: bool(node._call(lambda agent: agent.core._parts.reports.own(0))), "a report"
        )
        (line,) = lines(here, "others", "ok")
        assert re.search(r"host 2 at 10\.8\.0\.12 answers, key 1, its clock is \d+ ms", line)
        assert node.members() == {}


def test_doctor_shows_the_problems_of_the_running_agent(hosts: nodes.Pair) -> None:
    here, there = hosts
    here.start_synced()
    there.start_synced()
    wait_for(lambda: bool(lines(here, "others", "ok")), "the other host")
    there.namespace.ip(f"link set {DEVICE} down")
    wait_for(lambda: "down on" in str(lines(there, "agent says", "warning")), "what it knows")


def test_lost_vip_fails_doctor_only_on_its_host(hosts: nodes.Pair) -> None:
    """With any DNAT rule, only the agent can distinguish a lost VIP from a translated one."""
    here, there = hosts
    for words in (
        "add table ip other",
        "add chain ip other pre { type nat hook prerouting priority dstnat ; }",
        "add rule ip other pre ip daddr 192.0.2.99 dnat to 192.0.2.98",
    ):
        there.namespace.exec(f"nft {words}")
    for host in hosts:
        host.namespace.ip("addr add 198.51.100.1/32 dev lo")
        host.namespace.ip("addr add 2001:db8:100::1/128 dev lo")
        host.start_synced()
    assert doctor(there).returncode == 0
    there.namespace.ip("addr del 198.51.100.1/32 dev lo")
    wait_for(lambda: "was removed" in str(lines(there, "agent says", "problem")), "the problem")
    assert not lines(there, "vip", "problem")
    socket = here.folder / "control.sock"
    wait_for(lambda: "vip_gone" in str(read_status(socket)["pop_problems"]), "the gossip")
    assert doctor(here).returncode == 0


def test_doctor_shows_what_other_hosts_report_about_this_host(hosts: nodes.Pair) -> None:
    here, there = hosts
    here.start_synced()
    there.start_synced()
    block_gossip(here, "output")
    wait_for(lambda: "no gossip from this host" in str(lines(here, "agent says", "warning")), "it")


def another_secret(here: AgentHost, _there: AgentHost) -> None:
    (here.folder / "gossip.key").write_text(f"1 {'B' * 43}=\n")


def another_key(here: AgentHost, _there: AgentHost) -> None:
    (here.folder / "gossip.key").write_text(f"7 {'B' * 43}=\n")


def block_gossip(host: AgentHost, hook: str, match: str = "") -> None:
    """Drops a host's gossip in the netfilter hook `hook` (input or output)."""
    for words in (
        "add table inet closed",
        f"add chain inet closed gossip {{ type filter hook {hook} priority 0 ; }}",
        f"add rule inet closed gossip {match} udp dport 7946 drop",
    ):
        host.namespace.exec(f"nft {words}")


def block_gossip_there(_here: AgentHost, there: AgentHost) -> None:
    block_gossip(there, "input")


def same_id(here: AgentHost, _there: AgentHost) -> None:
    here.tables["host"]["id"] = 2
    nodes.configure(here)


def lower_mtu_there(_here: AgentHost, there: AgentHost) -> None:
    there.namespace.ip(f"link set {DEVICE} mtu 1400")


@pytest.mark.parametrize(
    ("spoil", "state", "expected"),
    [
        (another_secret, "problem", "key of the same id"),
        full(another_key, "problem", "unknown key"),
        (block_gossip_there, "problem", "host 2 at 10.8.0.12 sends gossip"),
        full(same_id, "problem", "host 2 at 10.8.0.12 has this host's id"),
        (lower_mtu_there, "warning", "packets of 1500 bytes do not reach it"),
    ],
)
def test_doctor_reports_why_another_host_does_not_accept_this_host(
    hosts: nodes.Pair,
    spoil: Callable[[AgentHost, AgentHost], None],
    state: str,
    expected: str,
) -> None:
    here, there = hosts
    with nodes.running(there):
        spoil(here, there)
        assert expected in lines(here, "others", state)[0]


def test_doctor_suggests_what_to_check_if_no_host_replies(hosts: nodes.Pair) -> None:
    (line,) = lines(hosts[0], "others", "warning")
    assert "no other host answered" in line
    assert "port 7946" in line
    assert "multicast (239.192.7.1)" in line


@pytest.mark.parametrize(("group", "replies"), [("239.192.7.1", 1), ("239.192.8.1", 0)])
def test_listed_host_replies_by_unicast_only_within_its_group(
    hosts: nodes.Pair, group: str, replies: int
) -> None:
    here, there = hosts
    here.tables["gossip"] |= {"group": f"{group}:7946", "members": ["10.8.0.12"]}
    nodes.configure(here)
    block_gossip(there, "input", "ip daddr 224.0.0.0/4")
    with nodes.running(there):
        assert sum("10.8.0.12 answers" in line for line in lines(here, "others", "ok")) == replies
