# SPDX-License-Identifier: BSD-2-Clause
"""Names the tunnel formats, builds their header templates, and classifies their packets."""

from __future__ import annotations

from pyxdp_gossip.forward.templates import HeaderTemplate
from tests.golden.formats import Flavour, flavoured_world
from tests.golden.templates_of_routes import template
from tests.golden.world import FLOOD, ROUTES
from tests.model.data_path import Route
from tests.model.formats import has_checksum
from tests.model.parser import parse


def name_of(flavour: Flavour) -> str:
    """Returns the pytest id of a tunnel format."""
    return f"{flavour.name}-IPv{flavour.version}" + ("-checksum" if flavour.checksum else "")


def built(flavour: Flavour, route: Route) -> HeaderTemplate:
    """Returns the header template for a golden route in this tunnel format."""
    world = flavoured_world(flavour)
    if route is FLOOD:
        assert world.flood is not None
        return template(world.flood, world)
    host = next(host for host, candidate in ROUTES.items() if candidate is route)
    return template(world.routes[host], world)


def has_full_checksum(frame: bytes) -> bool:
    """Returns whether the packet has a transport checksum that covers all of it."""
    packet = parse(frame)
    return has_checksum(frame[packet.l3 : packet.l3 + packet.length], packet)
