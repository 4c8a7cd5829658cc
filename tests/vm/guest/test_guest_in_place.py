# SPDX-License-Identifier: BSD-2-Clause
"""Tests `Forwarder.run` and `forward_in_place` between the rings of a driver with zero-copy."""

from __future__ import annotations

import random
from array import array
from functools import partial
from itertools import islice

import pytest

from pyxdp_gossip import Forwarder, HeaderTemplate, Service, SessionTable, XskSocket
from tests.golden import world
from tests.kernel.xsk_link import FAR, NEAR, Pair
from tests.model.data_path import encapsulate
from tests.model.parser import UDP, parse
from tests.vm.rows import openings
from tests.waiting import WAIT_TIMEOUT_S, wait_for

OWNERS = {4: world.PEER, 6: world.SMALL_MTU_PEER}  # The owner of each family's UDP session.
ETHERTYPES = {4: b"\x08\x00", 6: b"\x86\xdd"}
BUFFERS = 1024
BURST = 100
BURSTS = 30  # Both the sent frames and the others outnumber the buffers, which must be reused.


def template_to(host: int) -> HeaderTemplate:
    route = world.ROUTES[host]
    return HeaderTemplate.build(
        source=world.OWN_ADDRESS,
        destination=route.destination,
        source_mac=world.OWN_MAC,
        destination_mac=route.destination_mac,
        tunnel_port=world.TUNNEL_PORT,
        cookie=route.cookie,
        mtu=route.mtu,
    )


def udp_forwarder() -> Forwarder:
    """Returns a forwarder for the datagrams of `openings`. Their SYNs match no service."""
    table4 = SessionTable(sessions=1)
    table6 = SessionTable(6, sessions=1, owners=table4.owners)
    for slot, table in enumerate((table4, table6)):
        key = world.session_key(world.CLIENTS[table.family], world.State.ABSENT.client_port, slot)
        table.put_burst(key, OWNERS[table.family])
    services = [Service.udp(world.VIPS[family], world.PORT) for family in OWNERS]
    templates = {host: template_to(host) for host in OWNERS.values()}
    return Forwarder.build(world.OWN_HOST, services, table4, table6, table4.owners, templates)


def modelled_outputs() -> dict[bytes, bytes | None]:
    """Maps each frame to its encapsulation by the model, or to None if it is not forwarded."""
    outputs, host = {}, world.golden_world()
    for family, owner in OWNERS.items():
        for inner in openings(family):
            frame = (world.OWN_MAC + world.ROUTER_MAC + ETHERTYPES[family] + inner).ljust(60, b"\0")
            packet = parse(frame)
            output = encapsulate(host, world.ROUTES[owner], frame, packet, 0)
            outputs[frame] = output if packet.protocol == UDP else None
    return outputs


def by_three_calls(forwarder, socket, places):
    count = socket.receive_into(places, timeout_s=0.01)
    sent = forwarder.forward_in_place(socket.memory, places[: 2 * count])
    assert socket.send_from(places[: 2 * sent]) == sent


def by_run(forwarder, socket, places):
    forwarder.run(socket, places, timeout_s=0.01)


@pytest.mark.core
@pytest.mark.parametrize("forward", [by_three_calls, by_run])
def test_forwarder_sends_the_modelled_bytes_in_zero_copy_mode(pair: Pair, forward) -> None:
    forwarder, outputs, chance = udp_forwarder(), modelled_outputs(), random.Random(1)
    places = memoryview(array("Q", bytes(16 * BURST)))
    with (
        pair.near.run(lambda: XskSocket.open(NEAR, 0, mode="zero-copy")) as near,
        pair.far.run(lambda: XskSocket.open(FAR, 0, mode="zero-copy", frames=BUFFERS)) as far,
    ):
        assert far.mode == "zero-copy"  # The kernel reports this in XDP_OPTIONS.

        def has_handled(count):
            forward(forwarder, far, places)
            return sum(forwarder.counters().values()) == count

        for burst in range(1, BURSTS + 1):
            frames = chance.choices(list(outputs), k=BURST)
            expected = [outputs[frame] for frame in frames if outputs[frame]]
            near.send(frames)
            wait_for(partial(has_handled, burst * BURST), "the burst", poll_s=0)
            arrived = islice(near.packets(timeout_s=WAIT_TIMEOUT_S), len(expected))
            assert [bytes(packet) for packet in arrived] == expected != []
        counted = far.statistics()
        assert (counted.lost, counted.tx_invalid_descs) == (0, 0)
