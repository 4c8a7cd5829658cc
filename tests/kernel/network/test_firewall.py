# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a firewall with the rules of deploy.md admits IGMP queries and IPv6 clients."""

import re
import socket

import pytest

from tests.kernel.namespaces import connect
from tests.pages import code_blocks
from tests.servers.disks import FILES
from tests.waiting import WAIT_TIMEOUT_S
from tools.paths import ROOT

HOST, SWITCH, GOSSIP_PORT = "10.8.0.11", "10.8.0.1", 6079
GENERAL_QUERY = bytes.fromhex("11 64 ee9b 00000000")  # RFC 2236, section 2


@pytest.mark.parametrize("has_rule", [True, False])
def test_igmp_query_arrives_only_with_the_manuals_rule(netns, tmp_path, has_rule):
    [rule] = re.findall(r"In nftables: `(.*?)`", (ROOT / "docs/guide/deploy.md").read_text())
    rules = (FILES / "firewall.nft").read_text()
    (tmp_path / "rules").write_text(rules if has_rule else rules.replace(rule, ""))
    host, switch = netns("h"), netns("s")
    connect(host, "eth0", switch, "eth0")
    host.ip(f"address add {HOST}/24 dev eth0")
    switch.ip(f"address add {SWITCH}/24 dev eth0")
    switch.ip("route add default dev eth0")
    host.exec(f"nft -f {tmp_path / 'rules'}")
    with (
        host.run(socket.socket, socket.AF_INET, socket.SOCK_DGRAM) as gossip,
        switch.run(socket.socket, socket.AF_INET, socket.SOCK_DGRAM) as peer,
        switch.run(socket.socket, socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_IGMP) as querier,
    ):
        gossip.bind((HOST, GOSSIP_PORT))
        gossip.settimeout(WAIT_TIMEOUT_S)
        querier.sendto(GENERAL_QUERY, ("224.0.0.1", 0))
        peer.sendto(b"sent after the query", (HOST, GOSSIP_PORT))
        assert gossip.recv(64)
    # A host changes to the IGMP version of the query that it has received.
    assert bool(re.search(r"eth0 .* V2", host.exec("cat /proc/net/igmp"))) == has_rule


def test_manuals_firewall_admits_ipv6_clients(netns, tmp_path):
    [rules] = code_blocks("docs/guide/deploy.md", "nft")
    (tmp_path / "rules").write_text(rules)
    host, client = netns("h"), netns("c")
    host.exec(f"nft -f {tmp_path / 'rules'}")
    connect(host, "eth0", client, "eth0")
    host.ip("address add 2001:db8::1/64 dev eth0 nodad")
    client.ip("address add 2001:db8::2/64 dev eth0 nodad")
    with (
        host.run(lambda: socket.create_server(("::", 80), family=socket.AF_INET6)),
        client.run(socket.socket, socket.AF_INET6) as connection,
    ):
        assert connection.connect_ex(("2001:db8::1", 80)) == 0
