# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a live owner's clients survive when the path from another host to it fails."""

from __future__ import annotations

import signal
import socket
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from typing import Final

import pytest

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.agents import init_settings
from tests.box.kept import MakeBox
from tests.box.lab import LabBox
from tests.box.pop import nothing_misdelivered
from tests.box.traffic import Connection, lost
from tests.kernel.live_connection import TCP_REPAIR
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

OWNER, FORWARDER, THIRD = 1, 2, 3
CONNECTIONS: Final = 10
OUTAGE_S: Final = 5  # This is longer than the default `silence_s`.
UPLOAD_BYTES: Final = 6000  # A request of this size has several full-size segments.


def started(make_box: MakeBox, hosts: int, *without_agent: int) -> LabBox:
    box = make_box(hosts=hosts)
    box.start_agents(set(box.host_ids) - set(without_agent), init_settings())
    return box


@contextmanager
def strays(box: LabBox) -> Iterator[list[Connection]]:
    """Yields connections of the owner in both families, which now arrive at the forwarder."""
    box.set_next_hops([OWNER])
    with ExitStack() as stack:
        made = [
            stack.enter_context(closing(Connection(box, family).connect()))
            for family in (4, 6) * (CONNECTIONS // 2)
        ]
        assert_served(made)
        box.set_next_hops([FORWARDER])
        yield made


def assert_served(connections: list[Connection], for_s: float = 0) -> None:
    """Asserts that the owner answers an upload on each connection, repeatedly for that long."""
    end = time.monotonic() + for_s
    while True:
        assert {connection.ask(padding=UPLOAD_BYTES) for connection in connections} == {OWNER}
        if time.monotonic() >= end:
            return
        time.sleep(0.1)


def assert_unowned_client_is_reset(box: LabBox) -> None:
    with closing(Connection(box)) as unowned:
        unowned.socket.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, 1)  # Skips the handshake.
        unowned.connect().socket.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, 0)
        with pytest.raises(ConnectionResetError):
            unowned.ask()


def forwarded_by(box: LabBox, host: int) -> int:
    return int(box.agent_stats(host)["dataplane"]["stray_forwarded"])


def test_joining_host_serves_the_clients_of_a_host_without_agent(make_box: MakeBox) -> None:
    box = started(make_box, 3, FORWARDER)
    with nothing_misdelivered(box), strays(box) as connections:
        box.agent(OWNER).stop(signal.SIGHUP)  # Its XDP program stays, and refuses new hosts.
        box.start_agents([FORWARDER], init_settings(), forms=False)
        assert_served(connections, OUTAGE_S)
        assert forwarded_by(box, THIRD) > 0


def test_third_host_resets_the_unowned_clients_of_a_host_without_agent(make_box: MakeBox) -> None:
    """Host 1 would act for host 2, but has joined too late to get replies from it."""
    box = started(make_box, 3, 1)
    box.agent(2).stop(signal.SIGHUP)
    box.start_agents([1], init_settings(), forms=False)
    wait_for(lambda: "way_to_2" in box.problems(1), "the broken path")
    box.set_next_hops([2])
    assert_unowned_client_is_reset(box)


@pytest.mark.parametrize("third_has_vip", [True, False])
def test_strays_take_a_detour_while_two_hosts_are_separated(
    make_box: MakeBox, third_has_vip: bool
) -> None:
    box = started(make_box, 3)
    if not third_has_vip:
        box.run_in(
            box.host_namespace(THIRD), ["ip", "address", "flush", "dev", "lo", "scope", "global"]
        )
    ports = f"{{ {names.host_port(OWNER)}, {names.host_port(FORWARDER)} }}"
    between = f"iifname {ports} oifname {ports}"
    with strays(box) as old:
        assert_served(old)
        with lost(box, box.router_namespace(), "forward", between, "bridge"):
            with nothing_misdelivered(box):
                assert_served(old)
                with strays(box) as new:
                    assert_served(old + new, OUTAGE_S)
            wait_for(lambda: f"way_to_{OWNER}" in box.problems(FORWARDER), "the problem")

            assert_unowned_client_is_reset(box)

        def is_direct() -> bool:
            before = forwarded_by(box, THIRD)
            assert_served(old)
            return forwarded_by(box, THIRD) == before

        assert forwarded_by(box, THIRD) > 0
        wait_for(is_direct, "the direct path")
        wait_for(lambda: f"way_to_{OWNER}" not in box.problems(FORWARDER), "the problem's end")


def test_lost_probe_replies_make_no_host_unreachable(make_box: MakeBox) -> None:
    box = started(make_box, 3)
    with (
        nothing_misdelivered(box),
        strays(box) as connections,
        ThreadPoolExecutor(CONNECTIONS) as threads,
        lost(box, box.router_namespace(), "forward", "udp sport 6080", "bridge"),
    ):
        assert_served(connections)
        probes = box.agent_stats(FORWARDER)["gossip"].get("probes_wanted", 0)
        with lost(box, box.client_namespace(1), "input", f"tcp sport {names.VIP_PORT}"):
            answers = threads.map(Connection.ask, connections)
            for _ in range(OUTAGE_S * 5):
                time.sleep(0.2)
                assert not [code for code in box.problems(FORWARDER) if code.startswith("way_to")]
        assert set(answers) == {OWNER}
        assert box.agent_stats(FORWARDER)["gossip"]["probes_wanted"] > probes


def test_strays_survive_a_switch_whose_ports_return_one_by_one(make_box: MakeBox) -> None:
    """There are only two hosts, so that each declares the other dead without waiting for votes."""
    box = started(make_box, 2)

    def set_port(host: int, state: str) -> None:
        box.run_in(box.router_namespace(), ["ip", "link", "set", names.host_port(host), state])

    with strays(box) as connections, ThreadPoolExecutor(CONNECTIONS) as threads:
        assert_served(connections)
        set_port(FORWARDER, "down")
        set_port(OWNER, "down")
        time.sleep(OUTAGE_S)
        set_port(FORWARDER, "up")
        answers = threads.map(Connection.ask, connections)
        time.sleep(1)
        set_port(OWNER, "up")
        assert set(answers) == {OWNER}
