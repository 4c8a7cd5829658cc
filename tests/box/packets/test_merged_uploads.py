# SPDX-License-Identifier: BSD-2-Clause
"""Tests moved uploads through a host whose lower device merges packets before generic XDP runs.

As in a cloud, the POP has an MTU of 1500 and no multicast. The agents have the file of `init`.
"""

from __future__ import annotations

import hashlib
import threading
from collections.abc import Iterator
from contextlib import closing, suppress
from functools import partial
from socket import SHUT_RDWR

import pytest

from pyxdp_gossip.popbox import names, network
from pyxdp_gossip.popbox.agents import init_settings
from pyxdp_gossip.popbox.processes import is_listening
from tests.box.kept import MakeBox
from tests.box.other_agents import other_agents
from tests.box.packets.bulk import content, receive
from tests.box.packets.bulk_pop import (
    EARLIER_FILTER,
    MTU,
    OTHER,
    OWNER,
    STACK_DEVICES,
    start_server,
    stray_connection,
)
from tests.box.pop import AGENTS, RunningPop, nothing_misdelivered
from tests.box.traffic import Connection
from tests.waiting import wait_for

pytestmark = pytest.mark.slow


@pytest.fixture
def pop(make_box: MakeBox) -> Iterator[RunningPop]:
    box = make_box(hosts=2, proxy="none", mtu=MTU, multicast=False)
    script = STACK_DEVICES + network.host_script(OTHER, None)
    box.run_in(box.host_namespace(OTHER), ["sh", "-ec", script])
    for server in [start_server(box, host) for host in box.host_ids]:
        wait_for(partial(is_listening, server.pid, names.VIP_PORT), "the server listens")
    with closing(RunningPop(box, AGENTS, init_settings(group=False))) as made:
        yield made


def finish(connection: Connection) -> None:
    assert receive(connection.socket, 32) == hashlib.sha256(content()).digest()


def test_moved_upload_finishes_with_and_without_the_agent(pop: RunningPop) -> None:
    with (
        nothing_misdelivered(pop.box),
        closing(stray_connection(pop, 4, b"U")) as first,
        closing(stray_connection(pop, 6, b"U")) as second,
    ):
        first.socket.sendall(content())
        finish(first)
        with_agent = pop.count(OTHER, "segmented")
        pop.box.kill_agent(OTHER)
        second.socket.sendall(content())
        finish(second)
    assert 0 < with_agent < pop.count(OTHER, "segmented")
    assert pop.count(OTHER, "merged_lost", "too_big", "too_big_answered") == 0
    assert pop.count(OWNER, "segmented") == 0


def test_lost_merged_packets_are_reported_and_the_remedy_works(pop: RunningPop) -> None:
    """This is also the control: without the filter, the upload crawls until merging is off."""

    def remedy() -> str:
        problems = pop.box.status(OTHER)["problems"]
        return next(
            (problem["remedy"] for problem in problems if problem["code"] == "merged_lost"), ""
        )

    def send() -> None:
        with suppress(OSError):
            connection.socket.sendall(content())

    host = pop.box.host_namespace(OTHER)
    pop.box.stop_agent(OTHER)
    with other_agents(has_tcx=False):  # No filter runs before a tcx program.
        pop.box.start_agent(OTHER, init_settings(group=False))
    pop.box.run_in(host, ["sh", "-ec", EARLIER_FILTER])
    with nothing_misdelivered(pop.box), closing(stray_connection(pop, 4, b"U")) as connection:
        sender = threading.Thread(target=send)
        sender.start()
        try:
            wait_for(remedy, "the problem")
            assert "move bpf (priority 1) after" in remedy()
            command = remedy().split("`")[1]
            assert command == "ethtool -K low0 gro off lro off rx-gro-hw off"
            pop.box.run_in(host, ["sh", "-ec", command])
            finish(connection)
        finally:
            with suppress(OSError):
                connection.socket.shutdown(SHUT_RDWR)
            sender.join()
    assert pop.count(OTHER, "segmented") == 0
