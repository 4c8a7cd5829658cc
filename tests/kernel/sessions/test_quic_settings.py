# SPDX-License-Identifier: BSD-2-Clause
"""Tests how QUIC settings reach a host's programs at startup, on a restart, and at run time."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from scapy.packet import Raw

from pyxdp_gossip.forward.quic_lb import QuicLb
from pyxdp_gossip.session import Service
from tests.golden.packets import encapsulated, ethernet, ip, udp
from tests.golden.quic import PEERS_ID, packet, short
from tests.golden.world import PEER, QUIC_PORT, ROUTES, VIPS, State
from tests.kernel.dataplane_fixture import HostUnderTest, successor

ADDED_PORT = 4499
TO_PEER = bytes(packet(4, short(PEERS_ID)))


def services_with(host: HostUnderTest, *, quic: bool) -> dict[Service, int]:
    """Returns the host's services, with routing by QUIC connection id turned on or off."""
    services = host.plane.settings.services
    return {
        replace(service, quic=quic and service.port == QUIC_PORT): slot
        for service, slot in services.items()
    }


@pytest.mark.full
def test_restart_turns_quic_off_and_on_and_keeps_the_tables(
    working: HostUnderTest,
) -> None:
    assert working.run(TO_PEER).ending == "quic_forwarded"
    with successor(working, services=services_with(working, quic=False)) as after:
        assert after.plane.adopted
        assert after.run(TO_PEER).ending == "passed_udp_new"
        after.namespace.run(after.plane.attach_packets)
        with successor(after, services=services_with(working, quic=True)) as third:
            assert third.plane.adopted
            assert third.run(TO_PEER).ending == "quic_forwarded"


def test_restart_changes_the_layouts(working: HostUnderTest) -> None:
    layout = QuicLb(5, 2, 4, b"sixteen byte key")
    changed = bytes(packet(4, short(layout.encode(PEER, b"once"))))
    assert working.run(changed).ending == "passed_udp_new"
    with successor(working, quic=(layout,)) as after:
        assert after.plane.adopted
        assert after.run(changed).ending == "quic_forwarded"
        assert after.run(TO_PEER).ending == "passed_udp_new"


def test_quic_service_can_be_added_at_run_time(working: HostUnderTest) -> None:
    header = ip(4) / udp(State.ABSENT, dport=ADDED_PORT)
    frame = bytes(ethernet() / header / Raw(short(PEERS_ID)))
    assert working.run(frame).ending == "passed_no_service"
    added: Any = {Service(VIPS[4], ADDED_PORT, "udp", quic=True): 9}
    working.namespace.run(
        working.plane.change_services, {**working.plane.settings.services, **added}
    )
    assert working.run(frame).ending == "quic_forwarded"


def test_packet_is_explained_by_the_live_layouts(working: HostUnderTest) -> None:
    explanation = working.namespace.run(working.plane.queries.explain, TO_PEER)
    assert (explanation.ending, explanation.output) == (
        "quic_forwarded",
        encapsulated(TO_PEER, ROUTES[PEER]),
    )
    assert [step.name for step in explanation.steps][4:] == ["id_other", "owner_headers", "fits"]
    assert "Host 4" in explanation.steps[4].answer
