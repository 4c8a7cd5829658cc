# SPDX-License-Identifier: BSD-2-Clause
"""Tests which resets `assess` attributes to connections that belonged to another host."""

from __future__ import annotations

import itertools
import json
import signal
from collections.abc import Callable, Iterator

import pytest
from click.testing import CliRunner, Result
from scapy.layers.inet import TCP

from pyxdp_gossip.addresses import format_endpoint
from pyxdp_gossip.cli.assess.capture import ResetCapture
from pyxdp_gossip.cli.assess.command import assess_command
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


def assess_one_reset(
    pair: Pair, family: int, monkeypatch: pytest.MonkeyPatch, *services: str
) -> Result:
    """Runs `assess`, and interrupts its first wait after the host has reset one client."""

    def reset_and_interrupt(*_: object) -> object:
        reset_after(pair, lambda wire: wire.send(segment(family, next(_ports), "A", 7, 7)))
        return signal.SIGINT

    monkeypatch.setattr(signal, "pthread_sigmask", lambda *_: set())
    monkeypatch.setattr("pyxdp_gossip.cli.assess.command.wait_for_signal", reset_and_interrupt)
    words = ["--interface", DEVICE, "--json", *services]
    return pair[0].run(CliRunner().invoke, assess_command, words)


@pytest.mark.parametrize("wildcard", ["0.0.0.0", "[::]"])
def test_assess_wildcard_counts_at_all_local_addresses(
    pair: Pair, family: int, monkeypatch: pytest.MonkeyPatch, wildcard: str
) -> None:
    done = assess_one_reset(pair, family, monkeypatch, f"{wildcard}:{PORT}")
    assert (done.exit_code, json.loads(done.stdout)["others"], done.stderr) == (0, 1, "")


def test_assess_warns_if_it_ends_before_it_counts_quic(
    pair: Pair, family: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    done = assess_one_reset(pair, family, monkeypatch, f"[::]:{PORT}", "udp [::]:443")
    assert (done.exit_code, json.loads(done.stdout)["total"]) == (0, 1)
    assert done.stderr.startswith("QUIC was not counted")


def test_assess_warns_only_about_a_vip_that_is_not_local(
    pair: Pair, family: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    services = format_endpoint(VIPS[family], PORT), f"192.0.2.77:{PORT}"
    done = assess_one_reset(pair, family, monkeypatch, *services)
    assert (done.exit_code, json.loads(done.stdout)["others"]) == (0, 1)
    assert done.stderr.startswith("warning: this host does not seem to have 192.0.2.77;")


def test_assess_wildcard_warns_about_a_prefix_that_is_too_large(
    pair: Pair, family: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    pair[0].ip("route add local 2001:db8:77::/64 dev lo")
    try:
        done = assess_one_reset(pair, family, monkeypatch, f"[::]:{PORT}")
    finally:
        pair[0].ip("route del local 2001:db8:77::/64 dev lo")
    assert (done.exit_code, json.loads(done.stdout)["others"]) == (0, 1)
    assert done.stderr.startswith("warning: the wildcard does not cover 2001:db8:77::/64,")
