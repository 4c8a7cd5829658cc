# SPDX-License-Identifier: BSD-2-Clause
"""Tests proxies whose listener is bound to a device above the one that runs the XDP program.

A macvlan stands for a VLAN or a bond, which only the guests have (tests/vm/guest/test_vlan.py).
"""

from __future__ import annotations

import socket
import sys
from functools import partial
from pathlib import Path
from typing import Final

import pytest

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.agents import init_settings
from pyxdp_gossip.popbox.namespaces import inside
from pyxdp_gossip.popbox.processes import is_listening
from tests.box.kept import MakeBox
from tests.box.lab import LabBox
from tests.box.pop import AGENTS, RunningPop
from tests.box.proxies.listener import MACVLAN
from tests.box.traffic import Connection, session_of
from tests.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.linux61]

SERVER: Final = str(Path(__file__).with_name("listener.py"))
OWNER, OTHER = 1, 2
ADDRESS: Final = "10.8.0.201"


def with_bound_proxy(make_box: MakeBox) -> LabBox:
    """Returns a box whose clients reach the owner through a macvlan that its proxy is bound to."""
    box = make_box(hosts=2, proxy="none")
    box.run_in(box.host_namespace(OWNER), ["ip", "-batch", "-"], f"""
        link add {MACVLAN} link eth0 type macvlan mode bridge
        link set {MACVLAN} up
        addr add {ADDRESS}/32 dev {MACVLAN}
        route add default via {names.ROUTER4} dev {MACVLAN} onlink metric 9
    """)  # fmt: skip
    box.run_in(box.router_namespace(), ["ip", "route", "replace", names.VIP4, "via", ADDRESS])
    argv = [sys.executable, SERVER, str(OWNER), "bound", names.VIP4, str(names.VIP_PORT)]
    server = box.start_on_host(OWNER, "server", argv)
    server.wait_until(partial(is_listening, server.pid, names.VIP_PORT), "a listener")
    return box


def test_bound_connections_that_are_older_than_the_agent_survive(make_box: MakeBox) -> None:
    box = with_bound_proxy(make_box)
    old = [Connection(box).connect() for _ in range(10)]
    assert {connection.ask() for connection in old} == {OWNER}, "without agents"
    with inside(box.host_namespace(OWNER)):
        on_uplink = socket.socket()
    # With this listener the service is forwarded, as it is if the proxy's VLAN is the interface.
    on_uplink.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"eth0")
    on_uplink.bind((names.VIP4, names.VIP_PORT))
    on_uplink.listen()
    pop = RunningPop(box, AGENTS, init_settings())
    assert {connection.ask() for connection in old[:5]} == {OWNER}
    box.freeze_agent(OWNER)
    new = Connection(box).connect()
    assert {connection.ask() for connection in (*old[5:], new)} == {OWNER}
    box.thaw_agent(OWNER)
    assert pop.count(OWNER, "miss_flooded", "miss_relayed") == 0

    session = session_of(old[0].port)
    pop.wait_owner(session, OWNER)
    for connection in (*old, new):
        connection.vanish()
    pop.wait_owner(session, None)

    def forwarding() -> str:
        return box.status(OWNER)["services"][0]["forward"]

    def warnings() -> list[str]:
        found = box.status(OWNER)["warnings"]
        return [finding["text"] for finding in found if finding["check"] == "listener"]

    def has_no_takers() -> bool:
        return not any(service["takers"] for service in box.status(OTHER)["services"])

    assert forwarding() != "observe"
    on_uplink.close()
    wait_for(lambda: forwarding() == "observe", "the service to be only observed")
    assert f"is bound to {MACVLAN}, but other hosts forward" in wait_for(warnings, "a warning")[0]
    wait_for(has_no_takers, "the end of the offer, whose connections the stack would reset")
    pop.close()


def test_bound_connections_move_if_the_agent_uses_their_device(make_box: MakeBox) -> None:
    """This follows the remedy of the warning."""
    box = with_bound_proxy(make_box)
    # Otherwise the owner has two routes to the other host, and answers ARP on both devices.
    box.run_in(box.host_namespace(OWNER), ["ip", "-batch", "-"], f"""
        addr flush dev eth0
        addr add {ADDRESS}/24 dev {MACVLAN}
        addr del {ADDRESS}/32 dev {MACVLAN}
    """)  # fmt: skip
    connection = Connection(box).connect()
    box.start_agent(OWNER, init_settings() | {"host": {"interface": MACVLAN}})
    box.start_agent(OTHER, init_settings())
    wait_for(lambda: box.status(OTHER)["services"][0]["takers"], "the owner's offer")
    box.set_next_hops([OTHER])
    assert connection.ask() == OWNER
    assert "listener" not in [warning["check"] for warning in box.status(OWNER)["warnings"]]
    connection.close()
