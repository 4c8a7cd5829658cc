# SPDX-License-Identifier: BSD-2-Clause
"""Sets up a link with an MTU of 9000 between a host's data path and a packet socket."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from pyxdp_gossip.linux.bpf.libbpf import BpfObject
from pyxdp_gossip.linux.bpf.links import PinnedLink, attach_xdp
from pyxdp_gossip.linux.netlink.socket_buffers import set_buffers
from tests.golden.templates_of_routes import template
from tests.golden.world import OWN_MAC, PEER, ROUTES, TUNNEL_PORT
from tests.kernel.dataplane_fixture import (
    DEVICE,
    OUTSIDE,
    HostUnderTest,
    host_under_test,
    make_pair,
    own_namespaces,
)
from tests.kernel.namespaces import connect
from tests.model.parser import NotReadableError, parse
from tests.waiting import WAIT_TIMEOUT_S as WAIT_TIMEOUT_S

MTU = 9000
ETH_P_ALL = 0x0003
# The size of the packet socket's receive buffer, which must hold a whole burst in both directions.
RECEIVE_BYTES = 8 << 20
WITH_LOOP = "native, with a loop"
ROUTE = replace(ROUTES[PEER], mtu=MTU)


class JumboLink:
    """A link with a host at one end and a packet socket at the other."""

    def __init__(
        self, namespace: Any, outside: Any, host: HostUnderTest, far: socket.socket
    ) -> None:
        self.namespace = namespace
        self.outside = outside
        self.has_loop = host.plane.settings.config.dataplane.plane == "xsk"
        self.host = host
        self.far = far

    def receive_tunnelled(self) -> bytes:
        """Returns the next frame that the host sends to the tunnel port."""
        while True:
            frame = self.far.recv(2 * MTU)
            with contextlib.suppress(NotReadableError):
                if frame[6:12] == OWN_MAC and parse(frame).destination_port == TUNNEL_PORT:
                    return frame

    def receive(self, protocol: int) -> bytes:
        """Returns the next frame that the host sends with ICMP, or with an ICMPv6 error."""
        at = {1: 23, 58: 20}[protocol]
        while True:
            frame = self.far.recv(2 * MTU)
            if frame[6:12] != OWN_MAC or frame[at] != protocol:
                continue
            # The host's kernel may send a router solicitation at any time.
            if protocol == 1 or frame[54] < 128:
                return frame

    def count(self, verdict: str) -> int:
        return self.host.plane.reports.statistics()[verdict]


@contextlib.contextmanager
def _closing(program: BpfObject, link: PinnedLink) -> Iterator[None]:
    try:
        yield
    finally:
        link.close()
        program.close()


def passing_program() -> contextlib.AbstractContextManager[None]:
    """Attaches a pass-through XDP program to the veth peer.

    A veth only receives frames sent by XDP if it has an XDP program itself. The project's own
    program serves for this, because it passes everything when it has no services.
    """
    program = BpfObject("redirect", multi_buffer="xg_redirect")
    index = socket.if_nametoindex(OUTSIDE)
    return _closing(program, attach_xdp(None, program.program_fd("xg_redirect"), index, "native"))


def packet_socket() -> socket.socket:
    made = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ETH_P_ALL))
    made.bind((OUTSIDE, 0))
    set_buffers(made, receive=RECEIVE_BYTES)
    made.settimeout(WAIT_TIMEOUT_S)
    return made


@contextlib.contextmanager
def jumbo_link(how: str, *, is_frozen: bool = False) -> Iterator[JumboLink]:
    """Yields a link whose host is attached in the mode `how`, with or without an AF_XDP loop."""
    mode, _, loop = how.partition(", ")
    with own_namespaces() as make:
        inside, outside = make_pair(make, connect)
        for namespace, device in ((inside, DEVICE), (outside, OUTSIDE)):
            namespace.ip(f"link set {device} mtu {MTU}")
        # Disable IPv6, so that the kernel's own frames do not change the counters.
        outside.exec(f"sysctl -qw net.ipv6.conf.{OUTSIDE}.disable_ipv6=1")
        plane = "xsk" if loop else "xdp"
        with host_under_test(
            inside, mode="auto" if how == WITH_LOOP else mode, plane=plane, is_frozen=is_frozen
        ) as host:
            inside.run(host.plane.peers.set_template, PEER, template(ROUTE))
            attached = inside.run(host.plane.attach_packets)
            assert attached == mode
            with outside.run(passing_program), outside.run(packet_socket) as far:
                yield JumboLink(inside, outside, host, far)
