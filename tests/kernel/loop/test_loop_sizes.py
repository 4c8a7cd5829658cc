# SPDX-License-Identifier: BSD-2-Clause
"""Tests the AF_XDP loops at the sizes of real NICs, and after a change of those sizes.

A veth has no zero-copy, so these tests give sockets in copy mode the plan of a zero-copy device.
tests/vm runs true zero-copy.
"""

from __future__ import annotations

import ctypes
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from types import SimpleNamespace
from typing import Any, Final

import pytest

from pyxdp_gossip.afxdp.xsk import XskSocket
from pyxdp_gossip.afxdp.xsk_binding import address_of
from pyxdp_gossip.agent.dataplane.dataplane import Dataplane
from pyxdp_gossip.agent.dataplane.loops import xsk_loops
from pyxdp_gossip.agent.dataplane.loops.loop_socket import SocketPlan, frames_per_queue
from pyxdp_gossip.agent.dataplane.loops.xsk_loops import NoLoop, plan_for
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.drivers import zero_copy
from tests.golden.world import OWN_MAC
from tests.kernel.dataplane_fixture import (
    DEVICE,
    OUTSIDE,
    HostUnderTest,
    host_under_test,
    make_pair,
    own_namespaces,
)
from tests.kernel.loop.loop_site import STRAY
from tests.kernel.namespaces import Namespace
from tests.kernel.wire import Wire, wire
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

PRODUCER_AT: Final = 16  # The offset of the pointer to the producer index in libxdp's ring.


@pytest.fixture
def nic(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    """Describes the device for which the sockets are planned. A test may change it."""
    described = SimpleNamespace(driver="mlx5_core", ring=1024)

    def plan(device: netlink.Link, mode: str) -> SocketPlan | NoLoop:
        found = plan_for(replace(device, kind=described.driver), "zero-copy")
        return replace(found, mode=mode) if isinstance(found, SocketPlan) else found

    monkeypatch.setattr(xsk_loops, "plan_for", plan)
    monkeypatch.setattr(xsk_loops, "running_release", lambda: (6, 12))
    monkeypatch.setattr(zero_copy, "driver_frames", lambda _: described.ring)
    return described


@contextmanager
def host_with(queues: int) -> Iterator[tuple[HostUnderTest, Wire]]:
    """Yields a data path that is not attached yet, on a veth whose frames arrive on queue 0."""

    def connect(left: Namespace, near: str, right: Namespace, far: str) -> None:
        left.ip(f"link add {near} numrxqueues {queues} numtxqueues {queues} type veth peer "
                f"name {far} numrxqueues {queues} numtxqueues 1 netns {right.name}")  # fmt: skip
        for namespace, device in ((left, near), (right, far)):
            namespace.exec(f"sysctl -qw net.ipv6.conf.{device}.accept_dad=0")
            namespace.ip(f"link set {device} up")

    with own_namespaces() as make:
        inside, outside = make_pair(make, connect)
        inside.ip(f"link set {DEVICE} mtu 1500")
        outside.exec(f"ethtool -L {OUTSIDE} rx {queues}")
        with host_under_test(inside, plane="xsk") as host, wire(outside, OUTSIDE) as far:
            yield host, far


def loop_sends(host: HostUnderTest, far: Wire) -> bool:
    """Asserts that a stray is forwarded, and returns whether a loop did that."""
    before = host.plane.reports.statistics().handed_over
    far.send(STRAY.frame)
    assert far.receive_tunnelled(OWN_MAC) == STRAY.output
    return host.plane.reports.statistics().handed_over > before


def queues_of(plane: Dataplane) -> list[Any]:
    return (
        list(plane.xsk.loops.threads._queues) if plane.xsk.loops and plane.xsk.loops.threads else []
    )


def filled(ring: int) -> int:
    """Returns how many frames were ever put on the fill ring at this address."""
    return ctypes.POINTER(ctypes.c_uint32).from_address(ring + PRODUCER_AT)[0]


def follow(host: HostUnderTest) -> None:
    """Checks the device as the agent does, until no queue waits for its loop."""

    def is_done() -> bool:
        host.namespace.run(host.plane.xsk.check, host.plane.uplinks[0].device.rx_queues)
        loops = host.plane.xsk.loops
        assert loops
        return not (loops.threads and loops.threads.pending)

    wait_for(is_done, "the loops")


@pytest.mark.parametrize(("queues", "ring"), [(1, 8192), (9, 1024), (16, 4080), (128, 512)])
def test_kernel_holds_the_whole_rx_ring_beside_the_loops_frames(
    nic: SimpleNamespace, queues: int, ring: int
) -> None:
    nic.ring = ring
    with host_with(queues) as (host, far):
        host.namespace.run(host.plane.attach_packets)
        held = [filled(queue.socket.addresses.fill) for queue in queues_of(host.plane)]
        assert held == [ring + frames_per_queue(queues) // 2] * queues
        assert loop_sends(host, far)


def test_drivers_frames_are_on_the_fill_ring_before_the_bind(
    nic: SimpleNamespace, monkeypatch: pytest.MonkeyPatch
) -> None:
    bind, found = XskSocket._bind, []

    def watched(socket: XskSocket, registration: Any, attempt: str, flag: int) -> int:
        found.append(filled(address_of(registration.first_rings[0])))
        return bind(socket, registration, attempt, flag)

    with host_with(1) as (host, _):
        monkeypatch.setattr(XskSocket, "_bind", watched)
        host.namespace.run(host.plane.attach_packets)
    assert set(found) == {nic.ring}


@pytest.mark.usefixtures("nic")
def test_agent_opens_many_queues_in_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(xsk_loops, "STEP_S", 0.0)  # As if each bind took longer than a step.
    with host_with(4) as (host, _):
        host.namespace.run(lambda: host.plane.attach_packets(is_stepwise=True))
        for count in (1, 2, 3, 4, 4):
            assert len(queues_of(host.plane)) == count
            assert host.plane.xsk.loops
            assert host.plane.xsk.loops.missing is None
            host.namespace.run(host.plane.xsk.check)


def test_sockets_are_replaced_only_if_the_ring_or_the_mtu_requires_it(nic: SimpleNamespace) -> None:
    with host_with(1) as (host, far):
        host.namespace.run(host.plane.attach_packets)
        [first] = queues_of(host.plane)
        host.namespace.ip(f"link set {DEVICE} mtu 1544")
        follow(host)
        assert queues_of(host.plane) == [first]
        nic.ring = 4096
        follow(host)
        [second] = queues_of(host.plane)
        assert second.umem.frames == first.umem.frames + 4096 - 1024
        host.namespace.ip(f"link set {DEVICE} mtu 3000")
        follow(host)
        [third] = queues_of(host.plane)
        assert (second.umem.frame_size, third.umem.frame_size) == (2048, 4096)
        assert loop_sends(host, far)


def test_loops_stop_while_the_mtu_makes_zero_copy_harmful(nic: SimpleNamespace) -> None:
    """ice_change_mtu() accepts an MTU at which ice_construct_skb_zc() corrupts memory."""
    nic.driver = "ice"
    with host_with(1) as (host, far):
        host.namespace.run(host.plane.attach_packets)
        for mtu, has_loops in ((1544, False), (1500, True)):
            host.namespace.ip(f"link set {DEVICE} mtu {mtu}")
            follow(host)
            assert host.plane.xsk.loops
            assert (host.plane.xsk.loops.missing is None) == has_loops
            assert loop_sends(host, far) == bool(host.plane.maps.config.has_loops) == has_loops
