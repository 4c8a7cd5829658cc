# SPDX-License-Identifier: BSD-2-Clause
"""Builds the header template of a golden route with the code under test."""

from __future__ import annotations

from pyxdp_gossip.forward.templates import HeaderTemplate
from tests.golden.world import OWN_MAC, TUNNEL_PORT, golden_world
from tests.model.data_path import Route, World


def template(route: Route, world: World | None = None) -> HeaderTemplate:
    """Returns the header template with which the golden world's host 3 sends along `route`."""
    world = world or golden_world()
    return HeaderTemplate.build(
        source=world.address,
        destination=route.destination,
        source_mac=OWN_MAC,
        destination_mac=route.destination_mac,
        tunnel_port=TUNNEL_PORT,
        cookie=route.cookie,
        mtu=route.mtu,
        mark=route.mark,
        vlan=route.vlan,
        encapsulation=world.flavour.name,
        vni=world.flavour.vni,
        udp_checksum=world.flavour.checksum,
    )
