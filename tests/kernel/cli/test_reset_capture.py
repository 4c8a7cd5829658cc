# SPDX-License-Identifier: BSD-2-Clause
"""Tests which resets `assess` attributes to connections that belonged to another host."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator

import pytest
from scapy.layers.inet import TCP

from pyxdp_gossip.cli.assess.capture import ResetCapture
from pyxdp_gossip.session import Service
from tests.golden.world import CLIENTS, PORT, VIPS
from tests.kernel.dataplane_fixture import DEVICE, OUTSIDE, Pair
from tests.kernel.live_connection import Wire, connected, listen, segment

_ports = itertools.count(48000)


@pytest.fixture
def watch(pair: Pair, family: int) -> Iterator[ResetCapture]:
    """Yields a running reset capture on a host that has a service but no agent."""
    made = ResetCapture([DEVICE], [Service(VIPS[family], PORT, "tcp")])
    pair[0].run(made.__enter__)
    yield made
    pair[0].run(made.__exit__, None, None, None)


def reset_after(pair: Pair, sends: Callable[[Wire], object]) -> None:
    """Lets the client send, and waits for the host's reset without ACK."""
    wire = pair[1].run(Wire, OUTSIDE)
    try:
        sends(wire)
        wire.receive(lambda frame: TCP in frame and frame[TCP].flags == "R")
    finally:
        wire.close()


def test_reset_of_another_hosts_connection_is_captured(
    pair: Pair, family: int, watch: ResetCapture
) -> None:
    port = next(_ports)
    with pair[0].run(listen, family):
        reset_after(pair, lambda wire: wire.send(segment(family, port, "A", 7, 7)))
    (found,) = watch.read()
    assert (found.client_port, found.slot) == (port, 0)
    assert found.address == CLIENTS[family].packed.ljust(16, b"\0")


def test_reset_after_a_local_close_is_not_captured(
    pair: Pair, family: int, watch: ResetCapture
) -> None:
    """An example is a client's last TLS record that arrives after the proxy has closed."""
    with connected(pair, family, next(_ports)) as live:
        live.server.close()
        reset_after(pair, lambda _: live.client.send(b"close_notify"))
    assert list(watch.read()) == []
