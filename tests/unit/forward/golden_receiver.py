# SPDX-License-Identifier: BSD-2-Clause
"""Builds a forwarder that holds the golden world and decapsulates any of the tunnel formats."""

from __future__ import annotations

from pyxdp_gossip._native import Forwarder, OwnerStates, SessionTable
from pyxdp_gossip.forward.forwarder import pack_layouts, pack_services
from pyxdp_gossip.forward.tunnel_receiver import PeerCookies, TunnelReceiver
from pyxdp_gossip.session import Service
from tests.golden.templates_of_routes import template
from tests.golden.world import (
    ACTIVE,
    CLIENTS,
    ENTRIES,
    OWN_HOST,
    QUIC_LAYOUTS,
    QUIC_SLOTS,
    SERVICES,
    SESSIONS,
    VIPS,
    golden_world,
    session_key,
)
from tests.model.data_path import World


def receiver_of_world(world: World) -> TunnelReceiver:
    """Returns a receiver that accepts tunnel packets from the peers of the model's world."""
    return TunnelReceiver.build(
        address=world.address,
        flood_group=world.flood_group,
        port=world.tunnel_port,
        mac=world.mac,
        encapsulation=world.flavour.name,
        senders={
            peer.host: (
                address,
                PeerCookies(
                    peer.unicast[0], peer.flood[0], peer.reply, peer.unicast[1], peer.flood[1]
                ),
            )
            for address, peer in world.peers.items()
        },
    )


def receiving_forwarder(
    world: World | None = None, *, flood: bool = True, own_is_known: bool = False
) -> Forwarder:
    """Returns a forwarder with the golden world's tables that also receives tunnel packets."""
    world = world or golden_world()
    assert world.flood is not None
    owners = OwnerStates()
    tables = {family: SessionTable(family, 1024, owners) for family in (4, 6)}
    for host in (OWN_HOST, *ACTIVE):
        owners.activate(host)
    for index, host in enumerate(world.routes):
        owners.set_template(host, index)
    for (family, _, _), slot in SERVICES.items():
        for state, entry in ENTRIES.items():
            tables[family].put(session_key(CLIENTS[family], state.client_port, slot), entry.owner)
    services = {
        slot: Service(
            VIPS[family],
            port,
            protocol,  # type: ignore
            quic=slot in QUIC_SLOTS,
            sessions=SESSIONS.get(slot),
        )
        for (family, protocol, port), slot in SERVICES.items()
    }
    routes = (*world.routes.values(), world.flood)
    return Forwarder(
        OWN_HOST, tables[4], tables[6], owners,
        b"".join(template(route, world).pack() for route in routes), pack_services(services),
        len(world.routes) if flood else None, own_is_known, pack_layouts(QUIC_LAYOUTS),
        receiver=receiver_of_world(world),
    )  # fmt: skip
