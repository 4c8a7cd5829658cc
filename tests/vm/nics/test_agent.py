# SPDX-License-Identifier: BSD-2-Clause
"""Tests two hosts with agents on a VLAN, one on a real NIC driver and one on a veth."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import pytest

from pyxdp_gossip import MemberState
from pyxdp_gossip.linux.drivers.quirks import LOSES_PROGRAM_ON_RESET
from tests.box.control import request_at
from tests.kernel.agent_host import DEVICE, AgentHost, wait_for
from tests.kernel.namespaces import Namespace
from tests.kernel.nodes import both, running, wait_for_state
from tests.vm.guest.conftest import move_nic
from tests.vm.guest.host_link import is_up, silent
from tests.vm.guest.two_hosts import CLIENT, QUIET, ROUTER, link_to_bridge, two_hosts, upload_by
from tests.vm.machine import MODELS

TAG = 7
PORT = "port1"
JUMBO = 3000  # All of the drivers accept this MTU with an XDP program.
CLIENTS_MTU = 2900  # This leaves space for the outer headers.
HEADERS = 52  # The bytes of the IPv4 header and of a TCP header with timestamps.


def connect(model: str, mtu: int, host: AgentHost, router: Namespace) -> str:
    """Gives the first host a NIC of the model and the second a veth, each with a VLAN device."""
    if host.tables["host"]["id"] == 1:
        number = len(MODELS) + MODELS.index(model)
        move_nic(host.namespace, 2 * number, DEVICE)
        move_nic(router, 2 * number + 1, PORT)
        router.exec(f"ethtool -K {PORT} {QUIET}")
        router.ip(f"link set {PORT} mtu {mtu} master br0")
    else:
        port = link_to_bridge(host, DEVICE, router)
        router.ip(f"link set {port} mtu {mtu}")
        host.namespace.ip(f"link set {DEVICE} up")
        router.ip(f"link set br0 mtu {mtu}")
    host.namespace.ip(f"link set {DEVICE} mtu {mtu}")
    vlan = f"{DEVICE}.{TAG}"
    host.namespace.ip(f"link add link {DEVICE} name {vlan} type vlan id {TAG}")
    host.namespace.ip(f"link set {vlan} up")
    return vlan


@pytest.mark.parametrize("model", MODELS)
def test_peer_detects_a_killed_agent_its_restart_and_a_link_flap(
    tmp_path: Path, model: str
) -> None:
    with two_hosts(tmp_path, partial(connect, model, 1500), TAG) as (hosts, router):
        host, other = hosts
        agent = host.start_synced()
        with running(other) as node:
            wait_for_state(node, 1, MemberState.ALIVE)
            # The XDP program answers only known hosts. While igb resets its link, both agents may
            # finish their joins alone.
            control = Path(host.tables["control"]["socket"])
            wait_for(lambda: request_at(control, "status")["members"], "host 1 to know host 2")
            agent.kill()
            agent.wait()
            # The host is not dead, because its XDP program answers probes.
            wait_for_state(node, 1, MemberState.SILENT)
            agent = host.start_synced()
            wait_for_state(node, 1, MemberState.ALIVE)
            with silent(router, PORT):
                program = host.xdp_program()
                host.namespace.ip(f"link set {DEVICE} down")
                wait_for_state(node, 1, MemberState.DEAD)
                host.namespace.ip(f"link set {DEVICE} up")
                if model in LOSES_PROGRAM_ON_RESET:
                    wait_for(lambda: host.xdp_program() != program, "the program's copy")
                wait_for(lambda: is_up(host.namespace, DEVICE), "the carrier")
            wait_for_state(node, 1, MemberState.ALIVE)
            # The kernel deleted this route when the link went down.
            host.namespace.ip(f"route replace {CLIENT} via {ROUTER}")
            upload_by(node, hosts, router)  # The XDP program must still handle strays.
            host.stop(agent)
            wait_for_state(node, 1, MemberState.LEFT)
        assert host.attached() == []


@pytest.mark.parametrize("model", MODELS)
def test_uploads_in_jumbo_frames_survive_a_next_hop_change(tmp_path: Path, model: str) -> None:
    """Strays go from the host with the NIC to the other host, and then in the other direction."""
    with two_hosts(tmp_path, partial(connect, model, JUMBO), TAG) as (hosts, router):
        router.ip(f"link set br0.{TAG} mtu {CLIENTS_MTU}")
        with both(hosts) as (one, two):
            upload_by(two, hosts, router, segment=CLIENTS_MTU - HEADERS)
            upload_by(one, hosts[::-1], router, segment=CLIENTS_MTU - HEADERS)
