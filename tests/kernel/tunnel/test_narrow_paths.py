# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a host with only TCP services has a tc ingress program just while a path is narrow."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any, Final

import pytest

from tests.golden.cutting import cut_row
from tests.golden.formats_world import flavoured_world
from tests.golden.packets import tcp
from tests.golden.templates_of_routes import template
from tests.golden.too_big import df
from tests.golden.world import PEER, ROUTES, SMALL_MTU, SMALL_MTU_PEER, State
from tests.kernel.cases import GUE_IPV6
from tests.kernel.dataplane_fixture import DEVICE, HostUnderTest, settings, successor
from tests.kernel.golden_link import Link, receive_later, send, verdict_counts
from tests.kernel.tc_programs import tc_programs
from tests.kernel.wire import wired_host
from tests.model.formats import GUE_IPV4, Flavour
from tests.unit.forward.tunnel_formats import name_of

CLIENT_MTU: Final = 1500
WIDE: Final = 1600
TCP_SERVICES: Final = {
    service: slot for service, slot in settings("").services.items() if service.protocol == "tcp"
}


@contextmanager
def tcp_host(flavour: Flavour = GUE_IPV4, **changes: Any) -> Iterator[Link]:
    """Yields a link to an unattached host without loops, whose only path has room."""
    world = flavoured_world(flavour)
    world = replace(world, routes={PEER: world.routes[PEER]})
    changes = {"flood_group": None, "mode": "native"} | changes
    with wired_host(world, plane="xdp", services=TCP_SERVICES, **changes) as (host, far):
        yield Link(host, far)


def attach(host: HostUnderTest) -> None:
    host.namespace.run(host.plane.attach_packets)


def set_mtu(host: HostUnderTest, peer: int, mtu: int | None) -> None:
    """Publishes the template for a peer's path. None withdraws it."""
    route = replace(flavoured_world(host.world.flavour).routes[peer], mtu=mtu or 0)
    made = template(route, host.world) if mtu else None
    host.namespace.run(host.plane.peers.set_template, peer, made)


def ingress_programs(host: HostUnderTest) -> int:
    count: int = host.namespace.run(tc_programs, DEVICE, "ingress")
    return count


def assert_cuts(link: Link) -> None:
    row = cut_row(GUE_IPV4, "", df(4) / tcp(State.OTHER), SMALL_MTU)
    assert verdict_counts(send(link, row.frame)) == {"fragmented": 1}
    assert (receive_later(link), receive_later(link)) == row.outputs


@pytest.mark.parametrize("flavour", [GUE_IPV4, GUE_IPV6], ids=name_of)
def test_ingress_program_follows_the_narrowest_path(flavour: Flavour) -> None:
    enough = CLIENT_MTU + flavour.overhead
    with tcp_host(flavour) as link:
        attach(link.host)
        assert ingress_programs(link.host) == 0
        for peer, mtu, expected in (
            (PEER, enough, 0),
            (PEER, enough - 1, 1),
            (SMALL_MTU_PEER, SMALL_MTU, 1),
            (PEER, enough, 1),
            (SMALL_MTU_PEER, WIDE, 0),
            (SMALL_MTU_PEER, SMALL_MTU, 1),
            (SMALL_MTU_PEER, None, 0),
        ):
            set_mtu(link.host, peer, mtu)
            assert ingress_programs(link.host) == expected, (peer, mtu)


def test_segments_are_cut_each_time_that_a_path_narrows() -> None:
    with tcp_host() as link:
        set_mtu(link.host, PEER, SMALL_MTU)
        assert ingress_programs(link.host) == 0
        attach(link.host)
        assert_cuts(link)
        for mtu in (WIDE, SMALL_MTU):
            set_mtu(link.host, PEER, mtu)
        assert_cuts(link)


def test_narrow_flood_template_needs_the_ingress_program_too() -> None:
    with tcp_host() as link:
        host = link.host
        attach(host)
        for mtu, expected in ((SMALL_MTU, 1), (WIDE, 0)):
            made = template(replace(ROUTES[PEER], mtu=mtu))
            host.namespace.run(host.plane.peers.set_flood_template, made)
            assert ingress_programs(host) == expected


@pytest.mark.parametrize(
    "changes",
    [{"mode": "skb"}, {"flood_group": flavoured_world(GUE_IPV4).flood_group}],
    ids=["generic mode", "floods on a veth"],
)
def test_ingress_program_with_another_job_stays_when_a_path_widens(changes: dict[str, Any]) -> None:
    with tcp_host(**changes) as link:
        attach(link.host)
        for mtu in (SMALL_MTU, WIDE):
            set_mtu(link.host, PEER, mtu)
            assert ingress_programs(link.host) == 1


def test_ingress_program_is_kept_across_a_restart_and_removed_afterwards() -> None:
    with tcp_host() as link:
        attach(link.host)
        set_mtu(link.host, PEER, SMALL_MTU)
        with successor(link.host) as after:
            assert ingress_programs(after) == 1
            attach(after)
            assert ingress_programs(after) == 1
            assert_cuts(Link(after, link.far))
            set_mtu(after, PEER, WIDE)
            assert ingress_programs(after) == 0


def test_inherited_ingress_program_is_removed_if_the_path_widens_before_the_attach() -> None:
    with tcp_host() as link:
        attach(link.host)
        set_mtu(link.host, PEER, SMALL_MTU)
        with successor(link.host) as after:
            set_mtu(after, PEER, WIDE)
            attach(after)
            assert ingress_programs(after) == 0
