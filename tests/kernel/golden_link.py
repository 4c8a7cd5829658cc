# SPDX-License-Identifier: BSD-2-Clause
"""Sends frames over a real link to a host that runs the XDP program and the AF_XDP loop."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from scapy.layers.inet import IP, fragment
from scapy.packet import Raw

from pyxdp_gossip.forward.stats import VERDICTS
from tests.golden.formats_world import GROUP6_MAC
from tests.golden.packets import Golden, ethernet, ip, plain_rows, udp
from tests.golden.quic import quic_rows
from tests.golden.too_big import too_big_rows
from tests.golden.tunnel import tunnel_rows
from tests.golden.world import FLOOD, OWN_MAC, State
from tests.kernel.cases import full
from tests.kernel.dataplane_fixture import HostUnderTest
from tests.kernel.earlier_connections import sockets_for
from tests.kernel.wire import Wire, wired_host
from tests.model.data_path import World
from tests.waiting import wait_for

ALL_ROWS = plain_rows() + too_big_rows() + tunnel_rows() + quic_rows()
ROWS = [row for row in ALL_ROWS if row.flood]
HANDED_OVER = ("stray_forwarded", "quic_forwarded")
GROUP_MACS = (FLOOD.destination_mac, GROUP6_MAC)
MTU = 1720  # The largest golden packet already has outer headers.


class Link:
    """A host's data path at one end of a link, and a wire at the other."""

    def __init__(self, host: HostUnderTest, far: Wire) -> None:
        self.host = host
        self.far = far

    def counted(self, before: dict[str, int], description: str) -> dict[str, int]:
        """Waits until at least one frame has a verdict, and returns the counter increases."""
        risen: dict[str, int] = {}

        def has_ended() -> bool:
            now = self.host.plane.reports.statistics().counters
            risen.update(
                {name: now[name] - before[name] for name in now if now[name] > before[name]}
            )
            return any(name in VERDICTS for name in risen)

        wait_for(has_ended, f"the end of the frame: {description}", poll_s=0)
        return risen

    def check(self, row: Golden) -> dict[str, int]:
        """Sends one frame over the link, and checks its verdict and the bytes that come back."""
        self.host.forget_misses()  # The rows share a client, which would soon count as unclaimed.
        self.host.forget_segments()
        before = dict(self.host.plane.reports.statistics().counters)
        with sockets_for(self.host.namespace, row.ending):
            self.far.send(row.frame)
            risen = self.counted(before, row.description)
        endings = {name: count for name, count in risen.items() if name in VERDICTS}
        assert endings == {row.ending: 1}, f"{row.description}: {risen}"
        if VERDICTS[row.ending] == "tx":
            receive = (
                self.far.receive_too_big if gets_icmp_error(row) else self.far.receive_tunnelled
            )
            frame = receive(OWN_MAC)
            assert frame == row.output, f"{row.description}: {frame.hex()}"
        return risen


@contextmanager
def linked(mode: str = "copy", world: World | None = None, **changes: Any) -> Iterator[Link]:
    """Yields a link to a host whose loop runs in this mode."""
    with wired_host(world, mtu=MTU, mode=mode, **changes) as (host, far):
        host.namespace.run(host.plane.attach_packets)
        assert host.plane.forwarding == mode
        yield Link(host, far)


@pytest.fixture(scope="module", params=["copy", full("skb")])
def link(request: pytest.FixtureRequest) -> Iterator[Link]:
    """Yields one link for all golden packets, with the loop in each mode that a veth supports."""
    with linked(request.param) as made:
        made.host.set_flood()
        yield made


def gets_icmp_error(row: Golden) -> bool:
    """Returns whether the row's output is an ICMP error rather than a tunnel packet."""
    return row.ending == "too_big_answered"


def send(link: Link, *frames: bytes) -> dict[str, int]:
    """Sends the frames one by one, and returns the counter increases after the last verdict."""
    before = link.host.plane.reports.statistics()
    for number, frame in enumerate(frames, 1):
        link.host.forget_segments()
        link.far.send(frame)
        wait_for(
            lambda due=number: link.host.plane.reports.statistics().since(before).frames >= due,
            f"{number} frames end",
        )
    risen = link.host.plane.reports.statistics().since(before)
    return {name: count for name, count in risen.counters.items() if count}


def verdict_counts(risen: dict[str, int]) -> dict[str, int]:
    return {name: count for name, count in risen.items() if name in VERDICTS}


def receive_later(link: Link) -> bytes:
    """Returns the host's next frame, skipping the multicast that its kernel sends by itself."""
    while True:
        frame = link.far.receive()
        assert frame is not None, "no frame came"
        is_kernels = frame[0] & 1 and frame[:6] not in GROUP_MACS  # IGMP, MLD
        if frame[6:12] == OWN_MAC and not is_kernels:
            return frame


def client_fragments(size: int, mtu: int, state: State) -> list[bytes]:
    """Returns the Ethernet frames into which a client with this MTU fragments a datagram."""
    whole = ip(4, id=77) / udp(state) / Raw(bytes(at % 251 for at in range(size)))
    return [bytes(ethernet() / piece) for piece in fragment(IP(bytes(whole)), mtu - 20)]
