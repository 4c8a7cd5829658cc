# SPDX-License-Identifier: BSD-2-Clause
"""Tests that forwarders which share their tables do not affect each other."""

from hypothesis import example, given, settings
from hypothesis import strategies as st
from scapy.layers.inet import ICMP, IP, TCP

import pyxdp_gossip as xg
from tests.examples import examples

VIP, HOSTS, FLOOD = "198.51.100.1", range(2, 7), 255
SERVICE = f"{VIP}:443"
FRAMES = [
    bytes(12) + b"\x08\x00" + bytes(IP(src=client, dst=VIP) / payload)
    for client in (f"203.0.113.{host}" for host in HOSTS)
    for payload in (
        TCP(sport=5000, dport=443, flags="A"),
        TCP(sport=5000, dport=443, flags="S"),
        ICMP(type=3, code=4) / IP(src=VIP, dst=client) / TCP(sport=443, dport=5000),
    )
]


def template_to(host):
    return xg.HeaderTemplate.build(
        source="10.8.0.1", destination=f"10.8.0.{host}", source_mac=bytes(6),
        destination_mac=bytes(6), tunnel_port=6080, cookie=bytes(8), mtu=1600,
    )  # fmt: skip


def new_tables():
    table = xg.SessionTable(sessions=100)
    for host in HOSTS:
        table.put(xg.session_key(f"203.0.113.{host}:5000 -> {SERVICE}", SERVICE), host)
    return table, xg.SessionTable(6, sessions=1, owners=table.owners), table.owners


def build(tables, hosts):
    templates = {host: template_to(host) for host in hosts}
    flood = templates.pop(FLOOD, None)
    return xg.Forwarder.build(1, SERVICE, *tables, templates, flood=flood)


@settings(max_examples=examples(200), deadline=None)
@given(st.lists(st.lists(st.sampled_from([*HOSTS, FLOOD]), unique=True), max_size=4))
@example([[2, 3, FLOOD], [3, 4, FLOOD], [4, 2]])
def test_forwarders_on_shared_tables_act_as_on_their_own(memberships):
    shared = new_tables()
    forwarders = [build(shared, hosts) for hosts in memberships]
    for forwarder, hosts in zip(forwarders, memberships, strict=True):
        assert forwarder.forward(FRAMES) == build(new_tables(), hosts).forward(FRAMES)


def test_set_template_still_changes_a_built_forwarder():
    *_, owners = tables = new_tables()
    forwarder = build(tables, [2, 3])
    owners.set_template(2, 1)
    assert forwarder.forward(FRAMES[:1]) == [("stray_forwarded", template_to(3).apply(FRAMES[0]))]
    owners.set_template(2, None)
    assert forwarder.forward(FRAMES[:1]) == [("miss_no_flood", FRAMES[0])]
