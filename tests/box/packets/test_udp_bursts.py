# SPDX-License-Identifier: BSD-2-Clause
"""Tests moved UDP sessions whose datagrams need the tc ingress program, at an MTU of 1500.

The servers set UDP_GRO, as quinn does. The agents have the file of `init`.
"""

from __future__ import annotations

import random
import socket
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from typing import Any, Final

import pytest

from pyxdp_gossip.popbox import names, network
from pyxdp_gossip.popbox.agents import init_settings
from tests.box.kept import MakeBox
from tests.box.lab import LabBox
from tests.box.other_agents import other_agents
from tests.box.packets.bulk_pop import EARLIER_FILTER, MTU, OTHER, OWNER, STACK_DEVICES
from tests.box.packets.udp_sockets import udp_socket
from tests.box.pop import AGENTS, RunningPop
from tests.box.sockets import VIPS
from tests.waiting import WAIT_TIMEOUT_S, wait_for

pytestmark = pytest.mark.slow

UDP_SEGMENT, UDP_GRO = 103, 104
FULL_SIZE: Final = 1452
RETRY_S: Final = 1  # NOTE_RETRY_NS of csrc/bpf/lib/filter_watch.h
DATA: Final = random.Random(1).randbytes(20 * FULL_SIZE + 1)


def start_agents(box: LabBox, *, has_loops: bool = True) -> RunningPop:
    settings: dict[str, Any] = init_settings()
    if not has_loops:
        del settings["gossip"]["members"]
    settings["service"] = [{"vip": [*VIPS.values()], "port": names.VIP_PORT, "protocol": "udp"}]
    return RunningPop(box, AGENTS, settings)


@contextmanager
def session(box: LabBox, family: int) -> Iterator[tuple[socket.socket, socket.socket]]:
    """Yields a client and its server on OWNER. OTHER has a server too."""
    with ExitStack() as stack:
        client = stack.enter_context(udp_socket(box.client_namespace(1), family, "", 0))
        client.connect((VIPS[family], names.VIP_PORT))
        for host in (OTHER, OWNER):
            server = udp_socket(box.host_namespace(host), family, VIPS[family], names.VIP_PORT)
            stack.enter_context(server).setsockopt(socket.IPPROTO_UDP, UDP_GRO, 1)
        box.set_next_hops([OWNER])
        yield client, server


def move(box: LabBox, client: socket.socket, server: socket.socket, sessions: int = 1) -> None:
    """Exchanges datagrams until OWNER has that many sessions, and then routes them to OTHER."""

    def is_known() -> bool:
        client.send(b"hello")
        server.sendto(*server.recvfrom(100))
        assert client.recv(100) == b"hello"
        [owner] = (member for member in box.status(OTHER)["members"] if member["host"] == OWNER)
        return bool(owner["sessions"] >= sessions)

    wait_for(is_known, "the owner has announced the session", poll_s=0.2)
    box.set_next_hops([OTHER])


def receive(server: socket.socket, count: int) -> list[bytes]:
    found: list[bytes] = []
    while len(found) < count:
        data, controls, _, _ = server.recvmsg(1 << 16, 64)
        size = int.from_bytes(controls[0][2], sys.byteorder) if controls else len(data)
        found += [data[at : at + size] for at in range(0, len(data), size)]
    return found


def assert_bursts_arrive(client: socket.socket, server: socket.socket) -> None:
    for size, length in ((40, 80), (1200, 12_001), (FULL_SIZE, len(DATA))):
        client.setsockopt(socket.IPPROTO_UDP, UDP_SEGMENT, size)
        client.send(DATA[:length])
        expected = [DATA[:length][at : at + size] for at in range(0, length, size)]
        assert sorted(receive(server, len(expected))) == sorted(expected)


def test_bursts_that_gro_has_merged_arrive_as_they_do_without_agents(make_box: MakeBox) -> None:
    box = make_box(hosts=2, proxy="none", mtu=MTU)
    script = STACK_DEVICES + network.host_script(OTHER, None)
    box.run_in(box.host_namespace(OTHER), ["sh", "-ec", script])
    # The client's kernel cuts the bursts. Before Linux 6.11, it does so only with this offload.
    offloads = "ethtool -K eth0 tx on tx-udp-segmentation off"
    box.run_in(box.client_namespace(1), offloads.split())
    with session(box, 4) as ends:
        assert_bursts_arrive(*ends)
    with closing(start_agents(box)) as pop:
        for number, family in enumerate(VIPS, 1):
            with session(box, family) as ends:
                move(box, *ends, number)
                before = pop.count(OTHER, "segmented")
                assert_bursts_arrive(*ends)
                assert pop.count(OTHER, "segmented") > before
        assert pop.count(OTHER, "merged_lost", "too_big", "too_big_answered") == 0


def test_filter_that_is_added_later_is_noticed_and_so_is_its_removal(make_box: MakeBox) -> None:
    box = make_box(hosts=2, proxy="none", mtu=MTU, icmp_errors=True)
    with other_agents(has_tcx=False):  # No filter runs before a tcx program.
        pop = start_agents(box, has_loops=False)

    def has_arrived() -> bool:
        with suppress(OSError):  # The client reports the ICMP error, and then fragments by itself.
            client.send(DATA[:FULL_SIZE])
            return server.recv(2000) == DATA[:FULL_SIZE]
        return False

    def remedy() -> str:
        problems = box.status(OTHER)["problems"]
        return next(
            (problem["remedy"] for problem in problems if problem["code"] == "filter_missed"), ""
        )

    def has_warning() -> bool:
        return "tc ingress" in [warning["check"] for warning in box.status(OTHER)["warnings"]]

    with closing(pop), session(box, 4) as (client, server):
        move(box, client, server)
        assert has_arrived()
        assert (pop.count(OTHER, "fragmented"), pop.count(OTHER, "too_big_answered")) == (1, 0)
        box.run_in(box.host_namespace(OTHER), ["sh", "-ec", EARLIER_FILTER])
        server.settimeout(0.1)
        wait_for(has_arrived, "a datagram arrives")
        assert pop.count(OTHER, "too_big_answered") == pop.count(OTHER, "filter_missed") > 0
        wait_for(remedy, "the problem", poll_s=0.2)
        assert remedy() == "on eth0, move bpf (priority 1) after the agent's ingress filter"
        wait_for(has_warning, "the warning, because the agent caches them", poll_s=0.2)
        box.run_in(box.host_namespace(OTHER), ["sh", "-c", "tc filter del dev eth0 ingress prio 1"])
        box.run_in(box.client_namespace(1), ["ip", "route", "flush", "cache"])
        time.sleep(RETRY_S)
        server.settimeout(WAIT_TIMEOUT_S)
        client.send(DATA[-FULL_SIZE:])
        wait_for(lambda: server.recv(2000) == DATA[-FULL_SIZE:], "the first datagram arrives")
        assert pop.count(OTHER, "fragmented") == 2
