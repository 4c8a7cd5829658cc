# SPDX-License-Identifier: BSD-2-Clause
"""Attaches a host's data path to one end of the guest's host link, and a `Wire` to the other."""

from __future__ import annotations

import ctypes
import re
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from pyxdp_gossip.afxdp.xsk import XskSocket
from pyxdp_gossip.forward.stats import VERDICTS
from pyxdp_gossip.linux import netlink
from tests.golden.world import CLIENTS, OWN_MAC
from tests.kernel.dataplane_fixture import (
    DEVICE,
    OUTSIDE,
    STANDING_BY,
    HostUnderTest,
    host_under_test,
)
from tests.kernel.earlier_connections import sockets_for
from tests.kernel.namespaces import Namespace
from tests.kernel.wire import WAIT_S, Wire, wire
from tests.kernel.xsk_link import until
from tests.model.parser import UDP, parse
from tests.vm.rows import Row, golden_rows

# The link's MTU. It must fit the largest golden packet, which already includes outer headers.
MTU: Final = 1700

Ends = tuple[Namespace, Namespace]


def first(verdict: str) -> Row:
    """Returns the first golden packet that has this verdict while the agent is alive."""
    return next(row for row in golden_rows() if row.ending == verdict and row.agent_alive)


def stray_datagram() -> Row:
    """Returns a stray that may be sent repeatedly. A TCP segment would be a retransmission."""
    strays = (row for row in golden_rows() if row.ending == "stray_forwarded" and row.agent_alive)
    return next(row for row in strays if parse(row.frame).protocol == UDP)


def driver_drops(inside: Namespace) -> int:
    """Returns the number of XDP_TX frames that the driver has dropped."""
    output = inside.exec(f"ethtool -S {DEVICE}")
    return sum(map(int, re.findall(r"^\s+tx\d+_xdp_tx_drops: (\d+)", output, re.MULTILINE)))


def producer(ring: int) -> int:
    """Returns a ring's producer index, given the address of either libxdp ring struct."""
    at = ctypes.c_void_p.from_address(ring + 16).value  # The pointers follow four u32 fields.
    assert at
    return ctypes.c_uint32.from_address(at).value


def is_up(namespace: Namespace, device: str) -> bool:
    """Returns whether the device has a carrier."""
    return namespace.run(netlink.link, device).up


@contextmanager
def silent(namespace: Namespace, device: str) -> Iterator[None]:
    """Keeps the device down during the block, so that it sends nothing.

    Use it on the peer of a NIC that goes down. QEMU's vmxnet3 never wakes a sender that was blocked
    while the link was down.
    """
    namespace.ip(f"link set {device} down")
    yield
    namespace.ip(f"link set {device} up")


class Link:
    """Sends frames over the link to the host, and checks their verdicts."""

    def __init__(self, host: HostUnderTest, far: Wire) -> None:
        self.host = host
        self.far = far

    def check_verdict(self, row: Row) -> dict[str, int]:
        """Sends a frame, asserts its verdict, and returns the counters that increased."""
        self.host.forget_misses()  # Several rows use the same client.
        self.host.forget_segments()
        with sockets_for(self.host.namespace, row.ending):
            return self._check_verdict(row)

    def _check_verdict(self, row: Row) -> dict[str, int]:
        before = self.host.plane.reports.statistics()
        self.far.send(row.frame)
        limit = time.monotonic() + WAIT_S
        while True:
            risen = {
                name: n
                for name, n in self.host.plane.reports.statistics().since(before).items()
                if n
            }
            verdicts = {name: count for name, count in risen.items() if name in VERDICTS}
            if verdicts:
                break
            assert time.monotonic() < limit, f"{row.description}: it ended nowhere: {risen}"
        assert verdicts == {row.ending: 1}, f"{row.description}: {risen}"
        return risen

    def check(self, row: Row) -> None:
        """Sends a frame, and asserts its verdict and the bytes of the frame that comes back."""
        self.check_verdict(row)
        if VERDICTS[row.ending] == "tx":
            assert self.far.receive_tunnelled(OWN_MAC) == row.output, row.description

    def wait_for_carrier(self) -> None:
        """Waits for the carrier, which real drivers drop when they reset the NIC.

        They reset it for a new XDP program, a new AF_XDP socket or a change of the MTU.
        """
        until(lambda: is_up(self.host.namespace, DEVICE))

    @property
    def sockets(self) -> list[XskSocket]:
        """The AF_XDP sockets of the loops."""
        loops = self.host.plane.xsk.loops
        assert loops
        assert loops.threads
        return [queue.socket for queue in loops.threads._queues]


def plane_of(mode: str) -> dict[str, Any]:
    """Returns the data path settings for a forwarding mode."""
    if mode == "stand-by":
        return STANDING_BY
    return {"plane": "xdp", "mode": "native"} if mode == "xdp" else {"plane": "xsk", "mode": mode}


@contextmanager
def linked(
    ends: Ends, mode: str, mtu: int = MTU, *, configured_mode: str = "", **changes: Any
) -> Iterator[Link]:
    """Attaches the data path with its AF_XDP loop in `mode`, or without a loop for "xdp".

    With "stand-by", it has the settings of `init`.

    Args:
        configured_mode: the mode to configure if it differs from `mode`, such as "auto".
    """
    inside, outside = ends
    for namespace, device in ((inside, DEVICE), (outside, OUTSIDE)):
        namespace.ip(f"link set {device} mtu {mtu}")
    for client in CLIENTS.values():  # An earlier test may have taken the link down.
        inside.ip(f"route replace {client} dev {DEVICE}")
    # Disable IPv6, so that the kernel's own frames do not change the counters.
    outside.exec(f"sysctl -qw net.ipv6.conf.{OUTSIDE}.disable_ipv6=1")
    # The stack would keep a golden fragment for a minute, and with it a page of the driver's pool.
    # After that time, the kernel logs "stalled pool shutdown" as if a test had leaked the page.
    inside.exec("sysctl -qw net.ipv6.ip6frag_time=5")
    with (
        host_under_test(inside, **plane_of(configured_mode or mode), **changes) as host,
        wire(outside, OUTSIDE) as far,
    ):
        inside.run(host.plane.attach_packets)
        assert host.plane.xsk.mode == ("copy" if mode == "stand-by" else mode)
        host.set_flood()
        host.set_agent(True)
        link = Link(host, far)
        link.wait_for_carrier()
        yield link
