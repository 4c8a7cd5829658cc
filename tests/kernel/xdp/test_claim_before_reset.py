# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a claim prevents a reset even if it arrives after the XDP program's first lookup."""

from __future__ import annotations

import itertools
import time
from collections.abc import Callable, Iterator
from contextlib import closing

import pytest
from scapy.packet import Raw

from pyxdp_gossip._native import RESET
from pyxdp_gossip.forward.stats import VERDICTS
from pyxdp_gossip.linux.bpf.libbpf import BpfObject, run_program
from tests import bpf_builds, c_programs
from tests.golden.packets import ethernet, ip, tcp
from tests.golden.world import CLIENTS, PEER, VLAN_PEER, State
from tests.kernel.dataplane_fixture import HOUR_NS, TCP_SLOTS, HostUnderTest
from tests.kernel.peer_messages import fail_peer
from tests.model.data_path import Entry

pytestmark = [pytest.mark.slow, pytest.mark.linux61]

_ports = itertools.count(52_000)


@pytest.fixture(scope="module")
def halves(host: HostUnderTest) -> Iterator[BpfObject]:
    """Yields the two halves of the path for a miss, which use the host's maps."""
    built = bpf_builds.compiled(c_programs.PROGRAMS / "interrupted.bpf.c")
    with (
        bpf_builds.substituted({"interrupted": built}),
        closing(BpfObject("interrupted", shared=host.plane.maps.by_name)) as loaded,
    ):
        yield loaded


class Client:
    """A client that keeps sending the same segment."""

    def __init__(self, host: HostUnderTest, halves: BpfObject, family: int) -> None:
        self._host, self._halves = host, halves
        self._session = CLIENTS[family], next(_ports), TCP_SLOTS[family]
        segment = tcp(State.ABSENT, "PA", sport=self._session[1])
        self._frame = bytes(ethernet() / ip(family) / segment / Raw(b"data"))

    def claim(self, owner: int) -> None:
        self._host.put(*self._session, Entry(owner))

    def send(self, after_lookup: Callable[[], object] = lambda: None) -> list[str]:
        """Runs the segment through both halves, and returns the counted verdicts."""
        before = self._host.plane.reports.statistics()
        assert run_program(self._halves.program_fd("before"), self._frame).action == "pass"
        after_lookup()
        assert run_program(self._halves.program_fd("after"), self._frame).action == "pass"
        risen = self._host.plane.reports.statistics().since(before)
        return [name for name in VERDICTS if risen[name]]


@pytest.fixture(params=[4, 6])
def client(
    host: HostUnderTest, halves: BpfObject, request: pytest.FixtureRequest
) -> Iterator[Client]:
    host.set_agent(True)  # The heartbeat lies in the future, so every wait for a claim is over.
    yield Client(host, halves, request.param)
    host.plane.owners.regain(PEER)


def test_client_of_a_failed_host_is_not_reset_after_a_live_hosts_claim(
    host: HostUnderTest, client: Client
) -> None:
    client.claim(PEER)
    fail_peer(host, RESET)
    assert [client.send(), client.send()] == [["miss_flooded"], ["passed_lost"]]
    assert client.send(lambda: client.claim(VLAN_PEER)) == ["miss_flooded"]


def test_client_is_not_reset_after_its_owner_has_returned(
    host: HostUnderTest, client: Client
) -> None:
    client.claim(PEER)
    fail_peer(host, RESET)
    assert [client.send(), client.send()] == [["miss_flooded"], ["passed_lost"]]
    assert client.send(lambda: host.plane.owners.regain(PEER)) == ["miss_flooded"]


def test_client_that_was_in_no_table_is_not_reset_after_a_claim(
    host: HostUnderTest, client: Client
) -> None:
    host.plane.maps.lost_clients.set_complete(time.monotonic_ns() + HOUR_NS)
    assert [client.send(), client.send()] == [["miss_flooded"], ["passed_unowned"]]
    assert client.send(lambda: client.claim(VLAN_PEER)) == ["miss_flooded"]
