# SPDX-License-Identifier: BSD-2-Clause
"""Tests that on hosts with two routed uplinks, connections survive the failure of one uplink."""

from __future__ import annotations

import json
import socket
import time
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from pyxdp_gossip.api.client import send_request
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.crowd import Crowd
from pyxdp_gossip.popbox.namespaces import inside
from tests.box.control import request
from tests.box.kept import MakeBox
from tests.box.lab import LabBox
from tests.box.network import two_uplinks
from tests.box.network.two_uplinks import BOTH
from tests.box.pop import assert_nothing_broke
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

BOUND_PORT = 81
CONNECTIONS = 60
NOTICED_S = 0.1  # The time that a router's BFD needs to detect a dead link.


@pytest.fixture
def box(make_box: MakeBox) -> LabBox:
    """Returns a box of three hosts with agents, which use both uplinks."""
    made = make_box(hosts=3, multicast=False)
    two_uplinks.plug(made)
    for host in made.host_ids:
        made.agent(host).spawn(two_uplinks.settings(made, host))
    for host in made.host_ids:
        made.agent(host).wait_ready()
    return made


def dataplane(box: LabBox, name: str) -> int:
    return sum(box.agent_stats(host)["dataplane"][name] for host in box.host_ids)


@pytest.fixture
def crowd(box: LabBox) -> Iterator[Crowd]:
    """Yields running requests and downloads, and asserts after the test that none broke."""
    with Crowd(box, CONNECTIONS, seed=1) as made:
        made.wait_ready()
        yield made
        assert_nothing_broke(made.finish())


def set_second_uplinks(box: LabBox, state: str) -> None:
    ports = "".join(
        f"ip link set {two_uplinks.second_port(host)} {state}\n" for host in box.host_ids
    )
    box.run_in(box.router_namespace(), ["sh", "-ec", ports])


def test_transfers_survive_an_uplink_failure(box: LabBox, crowd: Crowd) -> None:
    before = dataplane(box, "stray_forwarded")
    set_second_uplinks(box, "down")
    time.sleep(NOTICED_S)
    two_uplinks.route_hosts(box, [0])
    # Reorder the hosts, because in the same order each would keep its connections.
    two_uplinks.route_clients(box, [0], [2, 3, 1])
    wait_for(lambda: dataplane(box, "stray_forwarded") > before, "forwarded strays")
    seen = {"eth0": "up", "eth1": "down"}
    for host in box.host_ids:
        wait_for(
            lambda host=host: box.agent_stats(host)["interfaces"] == seen,
            f"host {host} sees that its link is down",
        )
    socket = Config.load(box.agent(1).config, with_keys=False).control_socket
    problems = {
        problem["host"]: problem["text"] for problem in send_request(socket, "status")["problems"]
    }
    assert problems[1].endswith("down on eth1")
    set_second_uplinks(box, "up")
    two_uplinks.route_hosts(box, BOTH)
    two_uplinks.route_clients(box, BOTH, box.host_ids[:2])
    crowd.wait_report()
    crowd.wait_report()


def attached(box: LabBox, host: int) -> list[str]:
    """Returns the host's devices that have an XDP program."""
    links = json.loads(box.run_in(box.host_namespace(host), ["ip", "-j", "link"]))
    return [link["ifname"] for link in links if "xdp" in link]


@pytest.mark.full
def test_restarted_agent_adopts_and_detaches_the_programs_of_both_uplinks(box: LabBox) -> None:
    box.kill_agent(1)
    assert attached(box, 1) == ["eth0", "eth1"]
    box.agent(1).spawn(two_uplinks.settings(box, 1))
    box.agent(1).wait_ready()
    assert "maps adopted" in box.agent(1).log.read_text()
    box.stop_agent(1)
    assert attached(box, 1) == []


def test_proxy_with_a_listener_on_each_uplink_is_reported(box: LabBox) -> None:
    """A connection stays bound to the uplink of its SYN, and a stray may arrive on the other."""
    service = {"vip": names.VIP4, "port": BOUND_PORT, "protocol": "tcp"}
    with ExitStack() as stack:
        for device in two_uplinks.DEVICES:
            with inside(box.host_namespace(1)):
                listener = stack.enter_context(socket.socket())
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, device.encode())
            listener.bind((names.VIP4, BOUND_PORT))
            listener.listen()
        box.agent(1).configure(two_uplinks.settings(box, 1) | {"service": [service]})
        request(box, 1, "reload")

        def warnings() -> list[str]:
            found = box.status(1)["warnings"]
            return [finding["text"] for finding in found if finding["check"] == "listener"]

        assert "is bound to eth1, but other hosts forward" in wait_for(warnings, "a warning")[0]
