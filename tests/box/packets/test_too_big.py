# SPDX-License-Identifier: BSD-2-Clause
"""Tests transfers whose packets exceed the POP's MTU of 1500 once the outer headers are added."""

from __future__ import annotations

import fcntl
import hashlib
import sys
import termios
from collections.abc import Callable
from contextlib import closing
from functools import partial
from typing import Final

import pytest

from tests.box.families import ipv4_first, ipv6_first
from tests.box.packets import bulk_pop
from tests.box.packets.bulk import BULK_BYTES, content, receive
from tests.box.packets.bulk_pop import MTU, OTHER, stray_connection
from tests.box.pop import NO_AGENT, RunningPop, nothing_misdelivered
from tests.box.traffic import Connection, lost
from tests.waiting import wait_for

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


@pytest.mark.parametrize("plane", ["xsk", pytest.param("xdp", marks=pytest.mark.full)])
@ipv4_first
def test_upload_and_download_of_10_mb_finish_through_a_stray_path(
    make_pop: Callable[..., RunningPop], family: int, plane: str
) -> None:
    pop = make_pop(plane=plane)
    with nothing_misdelivered(pop.box):
        with closing(stray_connection(pop, family, b"U")) as connection:
            upload(connection)
            icmp_errors = pop.count(OTHER, "too_big_answered")
            assert icmp_errors > 0
            assert pop.count(OTHER, "stray_forwarded") > STRAYS_MIN
            assert (pop.count(OTHER, "handed_over") > 0) == (plane == "xsk")
        before = pop.count(OTHER, "stray_forwarded")
        with closing(stray_connection(pop, family, b"D")) as connection:
            connection.socket.sendall(b".")
            assert receive(connection.socket, BULK_BYTES) == content()
        assert pop.count(OTHER, "stray_forwarded") > before
    # After the first ICMP error, the client sends packets that fit. So at most one window is lost.
    assert icmp_errors < STRAYS_MIN / 10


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
    assert pop.count(OTHER, "too_big_answered") > 0
    assert pop.count(OTHER, "miss_flooded") > STRAYS_MIN


@pytest.mark.full
def test_icmp_too_big_is_repeated_until_the_client_receives_it(
    make_pop: Callable[..., RunningPop], family: int
) -> None:
    pop = make_pop(plane="xdp")
    data = content()
    # With its IP and TCP headers, this segment fits the client's link but not the stray path.
    first = data[:1420]
    with closing(stray_connection(pop, family, b"U")) as connection:
        with lost(pop.box, pop.box.client_namespace(1), "input", ICMP_TOO_BIG[family]):
            connection.socket.sendall(first)
            wait_for(lambda: pop.count(OTHER, "too_big_answered") >= 3, "it is told thrice")
            assert unacknowledged(connection) == len(first)
        connection.socket.sendall(data[len(first) :])
        assert receive(connection.socket, 32) == hashlib.sha256(data).digest()


@ipv4_first
def test_client_that_blocks_icmp_is_not_reset_and_status_reports_it(
    make_pop: Callable[..., RunningPop], family: int
) -> None:
    """The client is not reset, because its owner is alive and has the socket."""
    pop = make_pop()
    problems = partial(pop.box.problems, OTHER)
    with (
        closing(stray_connection(pop, family, b"U")) as connection,
        lost(pop.box, pop.box.client_namespace(1), "input", ICMP_TOO_BIG[family]),
    ):
        connection.socket.sendall(content()[:1420])
        connection.socket.settimeout(LONGER_THAN_GRACE_PERIOD_S)
        with pytest.raises(TimeoutError):
            connection.socket.recv(1)
        wait_for(lambda: "too_big" in problems(), "the problem")


@pytest.mark.full
def test_mss_clamping_avoids_icmp_too_big(make_pop: Callable[..., RunningPop], family: int) -> None:
    pop = make_pop(plane="xsk", mss="auto")
    with closing(stray_connection(pop, family, b"U")) as connection:
        upload(connection)
    assert pop.count(OTHER, "too_big_answered", "too_big") == 0
    assert pop.count(OTHER, "stray_forwarded") > STRAYS_MIN
