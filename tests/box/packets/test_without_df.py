# SPDX-License-Identifier: BSD-2-Clause
"""Tests a 10 MB upload by a TCP client that does not set DF, in a POP whose MTU is 1500."""

from __future__ import annotations

import hashlib
import socket
from collections.abc import Callable
from contextlib import closing

import pytest

from tests.box.packets import bulk_pop
from tests.box.packets.bulk import content, receive
from tests.box.packets.bulk_pop import OTHER, OWNER, stray_connection
from tests.box.packets.udp_sockets import IP_MTU_DISCOVER, IP_PMTUDISC_DONT
from tests.box.pop import RunningPop, nothing_misdelivered

make_pop = bulk_pop.make_pop


@pytest.mark.full
@pytest.mark.parametrize("plane", ["xsk", "xdp"])
def test_upload_without_df_finishes_through_a_stray_path(
    make_pop: Callable[..., RunningPop], plane: str
) -> None:
    pop, data = make_pop(plane=plane), content()
    with (
        nothing_misdelivered(pop.box),
        closing(stray_connection(pop, 4, b"U")) as connection,
    ):
        connection.socket.setsockopt(socket.IPPROTO_IP, IP_MTU_DISCOVER, IP_PMTUDISC_DONT)
        connection.socket.sendall(data)
        assert receive(connection.socket, 32) == hashlib.sha256(data).digest()
    if plane == "xdp":  # Only an AF_XDP loop can fragment, so the client gets an ICMP error.
        assert pop.count(OTHER, "too_big_answered") > 0
        assert pop.count(OTHER, "fragmented") == 0
        return
    # The XDP program sends ICMP errors only while the loop is behind, as on a busy machine.
    assert pop.count(OTHER, "too_big_answered", "too_big") <= pop.count(OTHER, "loop_behind")
    assert pop.count(OTHER, "fragmented") > 0
    assert pop.count(OTHER, "fragments_sent") >= 2 * pop.count(OTHER, "fragmented")
    assert pop.count(OWNER, "delivered_fragment") + pop.count(OWNER, "delivered_stray") > 0
