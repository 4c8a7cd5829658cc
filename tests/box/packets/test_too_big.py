# SPDX-License-Identifier: BSD-2-Clause
"""Tests transfers whose packets exceed the POP's MTU of 1500 once the outer headers are added.

The clients get no ICMP errors, unless a test says so.
"""

from __future__ import annotations

import fcntl
import hashlib
import socket
import sys
import termios
from collections.abc import Callable
from contextlib import closing
from functools import partial
from typing import Final

import pytest

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.agents import init_settings
from pyxdp_gossip.popbox.processes import is_listening
from tests.box.families import ipv4_first, ipv6_first
from tests.box.other_agents import other_agents, released_agents
from tests.box.packets import bulk_pop
from tests.box.packets.bulk import BULK_BYTES, READY, content, receive
from tests.box.packets.bulk_pop import (
    EARLIER_FILTER,
    MTU,
    OTHER,
    OWNER,
    start_server,
    stray_connection,
)
from tests.box.packets.udp_sockets import IP_MTU_DISCOVER, IP_PMTUDISC_DONT
from tests.box.pop import AGENTS, NO_AGENT, RunningPop, nothing_misdelivered
from tests.box.traffic import Connection, lost
from tests.waiting import WAIT_TIMEOUT_S, wait_for

pytestmark = pytest.mark.slow

make_pop = bulk_pop.make_pop

LONGER_THAN_GRACE_PERIOD_S = 5
STRAYS_MIN: Final = BULK_BYTES // MTU
# These nftables matches drop the ICMP errors that report the path MTU to the client.
ICMP_TOO_BIG: Final = {
    4: "icmp type destination-unreachable",
    6: "icmpv6 type packet-too-big",
}


def upload(connection: Connection) -> None:
    """Uploads the whole content, and checks the digest that the owner returns."""
    data = content()
    connection.socket.sendall(data)
    assert receive(connection.socket, 32) == hashlib.sha256(data).digest()


def unacknowledged(connection: Connection) -> int:
    """Returns the number of sent bytes that the owner has not acknowledged."""
    queued = fcntl.ioctl(connection.socket, termios.TIOCOUTQ, bytes(4))
    return int.from_bytes(queued, sys.byteorder)


def assert_cut(pop: RunningPop, uploads: int = 1) -> None:
    assert pop.count(OTHER, "fragmented") > uploads * STRAYS_MIN / 2
    assert pop.count(OTHER, "too_big", "too_big_answered") == 0


def pop_of(make_box, **box) -> RunningPop:
    """Returns a POP of its own, whose file has only the key and the services."""
    made = make_box(hosts=2, proxy="none", **box)
    for server in [start_server(made, host) for host in made.host_ids]:
        wait_for(partial(is_listening, server.pid, names.VIP_PORT), "the server listens")
    return RunningPop(made, AGENTS, init_settings(hand_off=False, group=box.get("multicast", True)))


@pytest.mark.parametrize("plane", ["xsk", "xdp"])
def test_upload_and_download_of_10_mb_finish_through_a_stray_path(
    make_pop: Callable[..., RunningPop], family: int, plane: str
) -> None:
    pop = make_pop(plane=plane)
    with nothing_misdelivered(pop.box):
        with closing(stray_connection(pop, family, b"U")) as connection:
            upload(connection)
            assert_cut(pop)
            assert (pop.count(OTHER, "fragments_sent") > 0) == (plane == "xsk")
        before = pop.count(OTHER, "stray_forwarded")
        with closing(stray_connection(pop, family, b"D")) as connection:
            connection.socket.sendall(b".")
            assert receive(connection.socket, BULK_BYTES) == content()
        assert pop.count(OTHER, "stray_forwarded") > before
    assert pop.box.problems(OTHER).keys().isdisjoint({"too_big", "filter_missed"})


def test_upload_without_df_is_cut_and_not_fragmented(make_pop: Callable[..., RunningPop]) -> None:
    pop = make_pop(plane="xdp")
    with closing(stray_connection(pop, 4, b"U")) as connection:
        connection.socket.setsockopt(socket.IPPROTO_IP, IP_MTU_DISCOVER, IP_PMTUDISC_DONT)
        upload(connection)
    assert_cut(pop)
    assert pop.count(OWNER, "delivered_fragment") == 0


@pytest.mark.full
@ipv6_first
def test_upload_finishes_while_its_packets_are_flooded(
    make_pop: Callable[..., RunningPop], family: int
) -> None:
    pop = make_pop(NO_AGENT)
    with (
        nothing_misdelivered(pop.box),
        closing(stray_connection(pop, family, b"U")) as connection,
    ):
        upload(connection)
    assert_cut(pop)
    assert pop.count(OWNER, "delivered_flood") > STRAYS_MIN


def test_upload_that_is_older_than_the_agents_finishes_also_while_none_runs(make_box) -> None:
    """Without multicast, only the narrow path makes a veth's agent attach its tc program."""
    box = make_box(hosts=2, proxy="none", multicast=False)
    wait_for(partial(is_listening, start_server(box, OWNER).pid, names.VIP_PORT), "the server")
    box.set_next_hops([OWNER])
    with (
        closing(Connection(box, 4).connect()) as four,
        closing(Connection(box, 6).connect()) as six,
    ):
        for connection in (four, six):
            connection.socket.sendall(b"U")
            assert receive(connection.socket, len(READY)) == READY
        with closing(RunningPop(box, AGENTS, init_settings(hand_off=False, group=False))) as pop:
            box.set_next_hops([OTHER])
            upload(four)
            box.kill_agent(OTHER)
            upload(six)
            assert_cut(pop, uploads=2)


def test_owner_of_the_last_release_accepts_the_pieces(make_box) -> None:
    with closing(pop_of(make_box)) as pop:
        pop.box.kill_agent(OWNER)
        with released_agents():
            pop.box.start_agent(OWNER, init_settings(hand_off=False))
        with closing(stray_connection(pop, 4, b"U")) as connection:
            upload(connection)
        assert_cut(pop)


def test_upload_finishes_when_the_switch_is_narrower_than_the_hosts(make_box) -> None:
    with closing(pop_of(make_box, mtu=1600, multicast=False)) as pop:
        with closing(stray_connection(pop, 6, b"U")) as connection:
            pop.box.run_in(pop.box.router_namespace(), ["ip", "link", "set", "h1", "mtu", "1400"])
            wait_for(lambda: "mtu=1400" in pop.box.agent(OTHER).log.read_text(), "the probe")
            pop.box.kill_agent(OTHER)
            upload(connection)
        assert_cut(pop)


@ipv4_first
def test_segment_that_cannot_be_cut_gets_icmp_errors_and_no_reset(make_box, family: int) -> None:
    """The client is not reset, because its owner is alive and has the socket."""
    with closing(pop_of(make_box, icmp_errors=True)) as pop:
        box, data = pop.box, content()
        box.stop_agent(OTHER)
        without_loops = init_settings()
        del without_loops["gossip"]["members"]
        with other_agents(has_tcx=False):  # No filter runs before a tcx program.
            box.start_agent(OTHER, without_loops)
        box.run_in(box.host_namespace(OTHER), ["sh", "-ec", EARLIER_FILTER])
        # With its IP and TCP headers, this segment fits the client's link but not the stray path.
        first = data[:1420]
        with closing(stray_connection(pop, family, b"U")) as connection:
            with lost(box, box.client_namespace(1), "input", ICMP_TOO_BIG[family]):
                connection.socket.sendall(first)
                connection.socket.settimeout(LONGER_THAN_GRACE_PERIOD_S)
                with pytest.raises(TimeoutError):
                    connection.socket.recv(1)
                wait_for(lambda: "too_big" in box.problems(OTHER), "the problem")
                assert unacknowledged(connection) == len(first)
            connection.socket.settimeout(WAIT_TIMEOUT_S)
            connection.socket.sendall(data[len(first) :])
            assert receive(connection.socket, 32) == hashlib.sha256(data).digest()


def test_loop_that_stands_by_cuts_what_an_earlier_filter_keeps_from_the_tc_program(make_box):
    with other_agents(has_tcx=False), closing(pop_of(make_box)) as pop:
        pop.box.shell(OTHER, EARLIER_FILTER)
        with closing(stray_connection(pop, 4, b"U")) as connection:
            upload(connection)
        assert pop.count(OTHER, "handed_over") > STRAYS_MIN / 2


def test_status_warns_if_the_tc_program_cannot_be_attached(make_box) -> None:
    box = make_box(hosts=2, proxy="none", multicast=False)
    same_priority = EARLIER_FILTER.replace("prio 1 ", "prio 7 protocol ip ")
    box.shell(OTHER, f"tc qdisc add dev eth0 clsact; {same_priority}")
    with other_agents(has_tcx=False):
        box.start_agents(settings=init_settings(group=False))
    checks = {host: [one["check"] for one in box.status(host)["warnings"]] for host in box.host_ids}
    assert [host for host in checks if "tc ingress" in checks[host]] == [OTHER]


@pytest.mark.full
def test_lower_mss_avoids_the_cut(make_pop: Callable[..., RunningPop], family: int) -> None:
    pop = make_pop(plane="xsk", mss="auto")
    with closing(stray_connection(pop, family, b"U")) as connection:
        upload(connection)
    assert pop.count(OTHER, "fragmented", "too_big_answered", "too_big") == 0
    assert pop.count(OTHER, "stray_forwarded") > STRAYS_MIN
