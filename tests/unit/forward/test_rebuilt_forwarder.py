# SPDX-License-Identifier: BSD-2-Clause
"""Tests that forwarders which share their tables do not affect each other."""

import gc

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from scapy.layers.inet import ICMP, IP, TCP

import pyxdp_gossip as xg
from tests import numbered
from tests.examples import examples
from tests.numbered import template_to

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


def new_tables():
    table = xg.SessionTable(sessions=100)
    for host in HOSTS:
        table.put(xg.session_key(f"203.0.113.{host}:5000 -> {SERVICE}", SERVICE), host)
    return table, xg.SessionTable(6, sessions=1, owners=table.owners), table.owners


def build(tables, hosts, **options):
    templates = {host: template_to(host) for host in hosts}
    flood = templates.pop(FLOOD, None)
    return xg.Forwarder.build(1, SERVICE, *tables, templates=templates, flood=flood, **options)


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


def test_states_in_shared_memory_get_no_index_of_a_built_forwarder():
    """Each OwnerStates object stands for a process, which lists its hosts in its own order."""
    states, memory = bytearray(524288), bytearray(xg.SessionTable.required_bytes(4, 16))
    table = xg.SessionTable(4, 16, xg.OwnerStates(states), memory=memory)
    for key in (private := new_tables()[0]):
        table.owners.activate(private[key].owner)
        table.put(key, private[key].owner)
    before, memberships = bytes(states), ([2, 5, 4], [2, 4, 5], [4, 5])
    tables = [
        xg.SessionTable(4, 16, xg.OwnerStates(states), memory=memory, adopt=True)
        for _ in memberships
    ]
    forwarders = list(map(build, ([table] for table in tables), memberships))
    assert states == before
    for forwarder, hosts in zip(forwarders, memberships, strict=True):
        assert forwarder.forward(FRAMES) == build(new_tables(), hosts).forward(FRAMES)
    tables[0].owners.set_template(2, tables[0].owners.state(4)[2])
    for forwarder, host in zip(forwarders, (4, 2), strict=False):
        assert forwarder.forward(FRAMES[:1])[0][1] == template_to(host).apply(FRAMES[0])


def test_counters_continue_while_the_predecessor_is_still_in_use():
    tables = new_tables()
    first = latest = build(tables, [2])
    for _ in range(100):
        latest = build(tables, [2], predecessor=latest)
        latest.forward(FRAMES[:1])
        first.forward(FRAMES[:1])
    assert latest.counters()["stray_forwarded"] == first.counters()["stray_forwarded"] == 200
    assert build(tables, [2]).counters()["stray_forwarded"] == 0
    (blocks,) = [held for held in gc.get_referents(latest) if isinstance(held, list)]
    assert len(blocks) == 3  # No more forwarders than these have existed at once.


def test_pass_syns_leaves_each_syn_and_changes_no_other_verdict():
    tables = new_tables()
    expected = build(tables, HOSTS).forward(FRAMES)
    assert {verdict for verdict, _ in expected[1::3]} == {"syn_forwarded"}
    expected[1::3] = [("passed_syn", frame) for frame in FRAMES[1::3]]
    forwarder = build(tables, HOSTS, pass_syns=True)
    assert forwarder.forward(FRAMES) == expected
    assert forwarder.explain(FRAMES[1]).steps[-1].name == "syn_for_program"


def test_single_table_may_have_either_family(family):
    table = xg.SessionTable(family, sessions=10)
    table.put(numbered.key(family, 1), numbered.OWNER)
    verdicts = numbered.forwarder_on(table).forward(
        [numbered.ack(other, 1) for other in (family, 10 - family)]
    )
    assert [verdict for verdict, _ in verdicts] == ["stray_forwarded", "miss_no_flood"]
    with pytest.raises(TypeError, match="expected a SessionTable"):
        xg.Forwarder.build(1, SERVICE, templates={})
