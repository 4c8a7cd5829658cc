# SPDX-License-Identifier: BSD-2-Clause
"""Sets up the C forwarder with the golden tables, and passes frames through it."""

from __future__ import annotations

import struct
from collections.abc import Sequence

from pyxdp_gossip._native import Forwarder, OwnerStates, SessionTable
from pyxdp_gossip.forward.forwarder import pack_layouts
from tests.golden.packets import Golden, plain_rows
from tests.golden.quic import quic_rows
from tests.golden.templates_of_routes import template
from tests.golden.too_big import too_big_rows
from tests.golden.world import (
    ACTIVE,
    CLIENTS,
    ENTRIES,
    FLOOD,
    OWN_HOST,
    PROTOCOL_NUMBERS,
    QUIC_LAYOUTS,
    QUIC_SLOTS,
    ROUTES,
    SERVICES,
    SESSIONS,
    VIPS,
    mapped,
    session_key,
)

BURST = 64
BUCKETS = 64
LINGER = 1  # XG_META_LINGER
QUIC, OBSERVE, KEPT = 1, 2, 12  # XG_SERVICE_*
SERVICE = struct.Struct("<16s2sBxHH")  # struct xg_service


def rows_without_tunnel() -> tuple[Golden, ...]:
    """Returns the golden rows of packets that come directly from the router."""
    return plain_rows() + too_big_rows() + quic_rows()


def golden_forwarder(*, flood: bool = True, observed: frozenset[int] = frozenset()) -> Forwarder:
    """Returns a forwarder with the golden tables.

    `observed` lists the slots of the services that are only observed.
    """
    owners = OwnerStates()
    tables = {family: SessionTable(family, BUCKETS, owners) for family in (4, 6)}
    for host in (OWN_HOST, *ACTIVE):
        owners.activate(host)
    for index, host in enumerate(ROUTES):
        owners.set_template(host, index)
    for (family, _, _), slot in SERVICES.items():
        for state, entry in ENTRIES.items():
            key = session_key(CLIENTS[family], state.client_port, slot)
            tables[family].put(key, entry.owner, flags=LINGER if entry.lingering else 0)
    services = b"".join(
        SERVICE.pack(
            mapped(VIPS[family]),
            struct.pack("!H", port),
            PROTOCOL_NUMBERS[name],
            slot,
            QUIC * (slot in QUIC_SLOTS) | OBSERVE * (slot in observed) | KEPT * (slot in SESSIONS),
        )
        for (family, name, port), slot in SERVICES.items()
    )
    templates = b"".join(template(route).pack() for route in (*ROUTES.values(), FLOOD))
    return Forwarder(
        OWN_HOST, tables[4], tables[6], owners, templates, services,
        len(ROUTES) if flood else None, quic=pack_layouts(QUIC_LAYOUTS),
    )  # fmt: skip


def forwarded(forwarder: Forwarder, frames: Sequence[bytes]) -> list[tuple[str, bytes]]:
    """Forwards the frames in full bursts, and returns the verdict and output of each frame."""
    results = []
    for start in range(0, len(frames), BURST):
        results += forwarder.forward(list(frames[start : start + BURST]))
    return results
