# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the loops follow a real driver's number of queues and the size of its RX rings."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from pyxdp_gossip.agent.dataplane.loops.loop_socket import FRAMES_PER_QUEUE
from pyxdp_gossip.linux import netlink
from tests.golden.world import CLIENTS, OWN_MAC, PEER, PORT, SERVICES, Entry
from tests.kernel.dataplane_fixture import DEVICE
from tests.vm.guest.host_link import Ends, first, linked, producer
from tests.vm.rows import Row
from tests.waiting import wait_for

FLOWS = 32
# The RSS hash is linear, and its key is random. Ports that differed in only five bits would share a
# queue in one of 32 boots.
PORTS = range(20_000, 20_000 + 1237 * FLOWS, 1237)
SOURCE_PORT = slice(34, 36)  # The source port's bytes after an IPv4 header without options.


def test_second_igb_queue_gets_a_loop_and_both_forward_their_flows(
    link_of: Callable[[str], Ends],
) -> None:
    stray = first("stray_forwarded")
    slot = SERVICES[4, "tcp", PORT]
    inside, _ = link_of("igb")
    inside.exec(f"ethtool -L {DEVICE} combined 1")
    with linked(link_of("igb"), "zero-copy") as link:
        assert len(link.sockets) == 1
        inside.exec(f"ethtool -L {DEVICE} combined 2")
        inside.run(link.host.plane.xsk.check, 2)
        link.wait_for_carrier()
        rings = [sock.addresses.tx for sock in link.sockets]
        before = [producer(ring) for ring in rings]
        for port in PORTS:
            link.host.put(CLIENTS[4], port, slot, Entry(PEER))
            frame = bytearray(stray.frame)
            frame[SOURCE_PORT] = port.to_bytes(2)
            risen = link.check_verdict(Row("a stray", bytes(frame), stray.ending, b"", True))
            assert risen["handed_over"] == 1
            assert frame[SOURCE_PORT.start :] in link.far.receive_tunnelled(OWN_MAC)
        sent = [producer(ring) - was for ring, was in zip(rings, before, strict=True)]
    assert len(sent) == 2
    assert sum(sent) == FLOWS
    assert all(sent), sent


def test_zero_copy_sockets_follow_the_size_of_the_rx_ring(link_of: Callable[[str], Ends]) -> None:
    inside, _ = link_of("igb")
    inside.exec(f"ethtool -L {DEVICE} combined 1")
    inside.exec(f"ethtool -G {DEVICE} rx 512")
    with linked(link_of("igb"), "zero-copy") as link:

        def reserved() -> list[int]:
            inside.run(link.host.plane.xsk.check, 1)
            return [sock._umem.frames - FRAMES_PER_QUEUE for sock in link.sockets]

        assert reserved() == [512]
        inside.exec(f"ethtool -G {DEVICE} rx 4096")
        wait_for(lambda: reserved() == [4096], "a socket for the larger ring")
        link.wait_for_carrier()
        assert link.check_verdict(first("stray_forwarded"))["handed_over"] == 1
    inside.exec(f"ethtool -G {DEVICE} rx 256")


@pytest.mark.parametrize("state", ["on", "off"])
def test_private_flags_are_those_that_ethtool_sets(
    link_of: Callable[[str], Ends], state: str
) -> None:
    inside, _ = link_of("igb")
    inside.exec(f"ethtool --set-priv-flags {DEVICE} legacy-rx {state}")
    assert inside.run(netlink.private_flags, DEVICE) == {"legacy-rx": state == "on"}
