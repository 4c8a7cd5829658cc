# SPDX-License-Identifier: BSD-2-Clause
"""Tests that datagrams without DF reach the owner intact in a POP whose MTU is 1500 throughout.

The client's kernel fragments the datagrams, and the owner's kernel reassembles them.
"""

from __future__ import annotations

import random
import socket
from collections.abc import Callable
from functools import partial
from typing import Final

import pytest

from pyxdp_gossip._native import pack_key4
from pyxdp_gossip.popbox import names
from tests.box.kept import MakeBox
from tests.box.packets.bulk_pop import MTU
from tests.box.packets.udp_sockets import IP_MTU_DISCOVER, IP_PMTUDISC_DONT, udp_socket
from tests.box.pop import AGENTS, RunningPop
from tests.box.sockets import VIPS
from tests.box.traffic import session_of
from tests.waiting import wait_for

OWNER, OTHER = 1, 2
UDP_SLOT: Final = 0
# The sizes are just below and above what fits the stray path, and what fits one and two fragments
# on the client's link. The largest size makes three fragments.
SIZES: Final = (1400, 1428, 1429, 1472, 1473, 2000, 2952, 2953, 4000)


@pytest.fixture
def make_pop(make_box: MakeBox) -> Callable[[str], RunningPop]:
    """Returns a factory for a POP of two hosts with agents and a UDP service."""

    def make(plane: str, **box: bool) -> RunningPop:
        service = [{"vip": VIPS[4], "port": names.VIP_PORT, "protocol": "udp"}]
        settings = {"dataplane": {"plane": plane}, "service": service}
        return RunningPop(make_box(hosts=2, proxy="none", mtu=MTU, **box), AGENTS, settings)

    return make


def claim(pop: RunningPop, client: socket.socket) -> None:
    """Writes the client's session into the tables of all hosts, as if the owner had claimed it."""
    session = session_of(client.getsockname()[1], 4)
    key = pack_key4(session.client.packed, session.client_port, UDP_SLOT)
    for host in pop.box.host_ids:
        pop.maps(host).tamper(4, lambda table: table.put(key, OWNER))


def ends(pop: RunningPop) -> tuple[socket.socket, socket.socket]:
    """Returns the client's socket, which does not set DF, and the owner's socket."""
    client = udp_socket(pop.box.client_namespace(1), 4, "", 0)
    client.setsockopt(socket.IPPROTO_IP, IP_MTU_DISCOVER, IP_PMTUDISC_DONT)
    server = udp_socket(pop.box.host_namespace(OWNER), 4, VIPS[4], names.VIP_PORT)
    pop.box.set_next_hops([OTHER])
    return client, server


@pytest.mark.full
def test_datagrams_without_df_of_any_size_arrive_whole(
    make_pop: Callable[[str], RunningPop],
) -> None:
    pop = make_pop("xsk")
    client, server = ends(pop)
    with client, server:
        claim(pop, client)
        for size in SIZES:
            payload = random.Random(size).randbytes(size)
            client.sendto(payload, (VIPS[4], names.VIP_PORT))
            assert server.recv(65536) == payload, size
    assert pop.count(OTHER, "fragmented") >= len(SIZES) - 2
    assert pop.count(OTHER, "fragments_sent") >= 2 * pop.count(OTHER, "fragmented")
    assert pop.count(OTHER, "too_big", "too_big_answered", "fragment_no_frames") == 0
    assert pop.count(OWNER, "fragment_refused") == 0


@pytest.mark.full
def test_client_gets_icmp_too_big_and_fragments_if_no_loop_runs(
    make_pop: Callable[[str], RunningPop],
) -> None:
    pop = make_pop("xdp", icmp_errors=True)
    client, server = ends(pop)
    with client, server:
        claim(pop, client)
        client.sendto(bytes(4000), (VIPS[4], names.VIP_PORT))
        wait_for(partial(pop.count, OTHER, "too_big_answered"), "it is told")
        payload = random.Random(1).randbytes(4000)
        server.settimeout(1.0)

        def arrives() -> bool:
            client.sendto(payload, (VIPS[4], names.VIP_PORT))
            try:
                return server.recv(65536) == payload
            except TimeoutError:
                return False

        wait_for(arrives, "a datagram arrives")
    assert pop.count(OTHER, "too_big_answered") == 1
    assert pop.count(OTHER, "fragmented") == 0
