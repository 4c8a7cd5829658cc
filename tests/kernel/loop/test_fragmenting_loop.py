# SPDX-License-Identifier: BSD-2-Clause
"""Tests packets without DF that are too big for the tunnel, with and without the AF_XDP loop."""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import replace
from itertools import product

import pytest
from scapy.layers.inet import IP, defragment
from scapy.packet import Raw

from pyxdp_gossip.agent.dataplane.live_tables import live_snapshot
from pyxdp_gossip.forward.explanation import Explanation
from tests.golden.formats import FLAVOURS, Flavour, flavoured_world
from tests.golden.fragmenting import fragmented_rows
from tests.golden.packets import encapsulated, ethernet, ip, signed, udp
from tests.golden.tunnel import tunnelled
from tests.golden.world import (
    FLOOD,
    OWN_MAC,
    PEER,
    ROUTES,
    SMALL_MTU,
    SMALL_MTU_PEER,
    VLAN_PEER,
    State,
    golden_world,
)
from tests.kernel.cases import GUE_IPV6, full, only
from tests.kernel.dataplane_fixture import Pair, host_under_test
from tests.kernel.golden_link import (
    MTU,
    Link,
    client_fragments,
    linked,
    receive_later,
    send,
    verdict_counts,
)
from tests.kernel.wire import wired_host
from tests.model.data_path import run
from tests.unit.forward.tunnel_formats import name_of

INNER = 14 + 20 + 8 + 16  # The offset of the inner packet in an untagged tunnel frame.


@pytest.fixture(scope="module", params=["copy", full("skb")])
def link(request: pytest.FixtureRequest) -> Iterator[Link]:
    """Yields one link for all rows, with the loop in each mode that a veth supports."""
    with linked(request.param) as made:
        made.host.set_flood()
        made.host.set_agent(True)
        yield made


def test_without_a_loop_udp_is_split_others_get_an_icmp_error_and_explain_agrees() -> None:
    with wired_host(mtu=MTU, plane="xdp") as (host, far):
        host.set_flood()
        host.namespace.run(host.plane.attach_packets)
        link, split = Link(host, far), []

        def explained() -> list[Explanation]:
            with live_snapshot(host.plane.settings.pins) as live:
                return [live.explain(row.frame) for row in fragmented_rows()]

        for row, explanation in zip(fragmented_rows(), host.namespace.run(explained), strict=True):
            if explanation.ending == "fragmented":
                assert verdict_counts(send(link, row.frame)) == {"fragmented": 1}, row.description
                assert (receive_later(link), receive_later(link)) == row.outputs, row.description
                split.append(row.description)
            else:
                (verdict,) = host.run_all([row.frame])
                assert verdict.ending == explanation.ending == "too_big_answered", row.description
                assert verdict.frame == explanation.output == row.icmp_error, row.description
    whole = [row for row in fragmented_rows() if "first fragment" not in row.description]
    assert split == [row.description for row in whole if row.description.startswith("UDP")]


@pytest.mark.slow
@pytest.mark.linux61
@pytest.mark.parametrize("mode", ["auto", "skb"])
@pytest.mark.parametrize("flavour", only([GUE_IPV6], FLAVOURS), ids=name_of)
def test_split_datagrams_are_the_models_fragments_and_no_note_is_forged(flavour, mode) -> None:
    world = flavoured_world(flavour)
    with wired_host(world, mtu=MTU, plane="xdp", mode=mode) as (host, far):
        host.namespace.run(host.plane.attach_packets)
        link = Link(host, far)
        for version, size in product((4, 6), (1599, 1600)):
            packet = ip(version) / udp(State.OTHER) / Raw(random.Random(size).randbytes(size))
            for index in range(4):
                forged = bytes([version, 0, index]).ljust(12, b"\0") + b"\x88\xb5" + bytes(packet)
                assert "fragmented" not in send(link, forged)
            frame, modelled = bytes(ethernet() / packet), replace(world, sent=[])
            assert run(modelled, frame)[0] == "fragmented"
            assert verdict_counts(send(link, frame)) == {"fragmented": 1}
            assert [receive_later(link) for _ in range(2)] == modelled.sent


def test_with_a_loop_each_golden_packet_leaves_in_its_fragments(link: Link) -> None:
    for row in fragmented_rows():
        before = link.host.plane.reports.statistics()
        risen = send(link, row.frame)
        assert verdict_counts(risen) == {"fragmented": 1}, row.description
        assert risen["handed_over"] == 1
        found = [link.far.receive_tunnelled(OWN_MAC) for _ in row.outputs[:1]]
        found += [receive_later(link) for _ in row.outputs[1:]]
        assert found == list(row.outputs), row.description
        # The loop counts the verdict first, and then each fragment as it builds it.
        sent = link.host.plane.reports.statistics().since(before)
        assert sent["fragments_sent"] == len(row.outputs)


def test_client_fragments_are_fragmented_again_and_stay_in_order(
    link: Link,
) -> None:
    frames = client_fragments(4000, SMALL_MTU, State.SMALL_PATH)
    assert [len(frame) - 14 for frame in frames] == [1500, 1500, 1068]
    world = replace(golden_world(), sent=[], fragments={})
    expected = []
    for frame in frames:
        world.sent = []
        ending, output = run(world, frame)
        expected += world.sent if ending == "fragmented" else [output]
    risen = send(link, *frames)
    assert verdict_counts(risen) == {"fragmented": 2, "fragment_forwarded": 1}
    # The last fragment fits the path, but it must not overtake the first.
    assert risen["handed_over"] == 3
    found = [receive_later(link) for _ in expected]
    assert found == expected
    assert len({frame[34:36] for frame in found}) == 1, "all take one way"
    ((whole, *_),) = defragment([IP(frame[INNER:]) for frame in found])
    sent = ip(4, id=77) / udp(State.SMALL_PATH) / Raw(bytes(at % 251 for at in range(4000)))
    assert bytes(whole.payload) == bytes(IP(bytes(sent)).payload)


def test_flood_and_each_copy_of_it_is_fragmented(link: Link) -> None:
    frame = bytes(ethernet() / ip(4, id=9) / signed(State.ABSENT) / Raw(bytes(1600)))
    hosts = [PEER, SMALL_MTU_PEER, VLAN_PEER]
    link.host.namespace.run(link.host.plane.peers.set_flood_copies, hosts)
    try:
        before = link.host.plane.reports.statistics()
        assert verdict_counts(send(link, frame)) == {"fragmented": 1}
        routes = [FLOOD, *(ROUTES[host] for host in sorted(hosts))]
        for route in routes:
            inner = [receive_later(link)[INNER + 4 * bool(route.vlan) :] for _ in range(2)]
            ((whole, *_),) = defragment([IP(packet) for packet in inner])
            assert bytes(whole.payload) == frame[34:]
        sent = link.host.plane.reports.statistics().since(before)
        assert (sent["flood_copies"], sent["fragments_sent"]) == (3, 8)
    finally:
        link.host.namespace.run(link.host.plane.peers.set_flood_copies, [])


def test_flood_copy_is_fragmented_if_only_its_own_path_is_too_small(link: Link) -> None:
    frame = bytes(ethernet() / ip(4, id=9) / signed(State.ABSENT) / Raw(bytes(1450)))
    link.host.namespace.run(link.host.plane.peers.set_flood_copies, [SMALL_MTU_PEER])
    try:
        before = link.host.plane.reports.statistics()
        assert verdict_counts(send(link, frame)) == {"miss_flooded": 1}
        assert receive_later(link) == encapsulated(frame, FLOOD, 0x80)
        inner = [receive_later(link)[INNER:] for _ in range(2)]
        ((whole, *_),) = defragment([IP(packet) for packet in inner])
        assert bytes(whole.payload) == frame[34:]
        sent = link.host.plane.reports.statistics().since(before)
        assert (sent["flood_copies"], sent["fragments_sent"]) == (1, 2)
    finally:
        link.host.namespace.run(link.host.plane.peers.set_flood_copies, [])


@pytest.mark.parametrize("flavour", only([GUE_IPV6], FLAVOURS), ids=name_of)
def test_in_each_tunnel_format_the_fragments_are_those_of_the_model(flavour: Flavour) -> None:
    world = flavoured_world(flavour)
    with linked(world=world) as link:
        link.host.set_flood()
        for size in (1599, 1600):  # The checksum must also be right for an odd length.
            frame = bytes(ethernet() / ip(4, id=9) / udp(State.OTHER) / Raw(bytes(size)))
            modelled = replace(world, sent=[])
            assert run(modelled, frame)[0] == "fragmented"
            assert verdict_counts(send(link, frame)) == {"fragmented": 1}
            assert [receive_later(link) for _ in range(2)] == modelled.sent
        later = client_fragments(4000, 1600, State.OTHER)
        modelled = replace(world, sent=[], fragments={})
        assert [run(modelled, frame)[0] for frame in later[:2]] == ["fragmented"] * 2
        assert verdict_counts(send(link, *later[:2])) == {"fragmented": 2}
        assert [receive_later(link) for _ in range(4)] == modelled.sent


def test_later_fragment_of_any_size_is_delivered(pair: Pair) -> None:
    first, *_ = (bytes(IP(frame[14:])) for frame in client_fragments(3000, 1456, State.OWN))
    with host_under_test(pair[0]) as host:
        host.remembers_fragments = True
        for size in (1, 8, 40):
            host.forget_fragments()
            last = ip(4, id=77, frag=179, proto=17) / Raw(bytes(size))
            found = host.run_all([bytes(tunnelled(IP(first))), bytes(tunnelled(last))])
            assert [verdict.ending for verdict in found] == ["delivered_udp", "delivered_fragment"]
            assert found[1].frame[14:] == bytes(last)
