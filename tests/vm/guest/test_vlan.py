# SPDX-License-Identifier: BSD-2-Clause
"""Tests hosts whose interface is a VLAN device. The XDP program attaches to its parent device."""

from __future__ import annotations

import socket
import time
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest

from pyxdp_gossip._native import HEARTBEAT_LIMIT_NS
from pyxdp_gossip.agent.dataplane.checks.interface_hint import why_unusable
from pyxdp_gossip.linux import netlink
from tests.kernel.agent_host import DEVICE, WAIT_TIMEOUT_S, AgentHost, wait_for
from tests.kernel.dataplane_fixture import own_namespaces
from tests.kernel.namespaces import Namespace
from tests.kernel.nodes import both, configure
from tests.vm.guest.two_hosts import (
    CLIENT,
    PORT,
    VIP,
    bound,
    connect_bond,
    lead_to,
    link_to_bridge,
    two_hosts,
    upload_over_a_change,
)

TAG = 7
VLAN = f"{DEVICE}.{TAG}"


def connect(host: AgentHost, router: Namespace, is_bond: bool = False) -> str:
    """Connects the host to the router so that all of its traffic has a VLAN tag."""
    if is_bond:
        connect_bond(host, router)
    else:
        link_to_bridge(host, DEVICE, router)
        host.namespace.ip(f"link set {DEVICE} up")
    host.namespace.ip(f"link add link {DEVICE} name {VLAN} type vlan id {TAG}")
    host.namespace.ip(f"link set {VLAN} up")
    return VLAN


def test_vlan_uploads_survive_a_next_hop_change(tmp_path: Path) -> None:
    with two_hosts(tmp_path, connect, TAG) as (hosts, router):

        def has_the_program_below() -> None:
            assert hosts[0].xdp_program(DEVICE) is not None
            assert hosts[0].xdp_program(VLAN) is None

        upload_over_a_change(hosts, router, has_the_program_below)


@pytest.mark.parametrize("mode", ["skb", "native"])
def test_bound_proxy_on_a_vlan_of_a_bond_keeps_its_connections(tmp_path: Path, mode: str) -> None:
    """The socket is hidden from the XDP program, which in generic mode also gets no tags."""
    with two_hosts(tmp_path, partial(connect, is_bond=True), TAG) as (hosts, router):
        owner, other = hosts
        for host in hosts:
            host.tables["dataplane"] |= {"mode": mode, "hand_off": True, "silence_s": 3600}
            configure(host, interface=VLAN)
        listener = owner.namespace.run(bound, VLAN)
        listener.bind((VIP, PORT))
        listener.listen()

        def dial() -> tuple[socket.socket, socket.socket]:
            client = router.run(socket.create_connection, (VIP, PORT), WAIT_TIMEOUT_S, (CLIENT, 0))
            server, _ = listener.accept()
            server.settimeout(WAIT_TIMEOUT_S)
            return client, server

        def dial_until_accepted() -> tuple[socket.socket, socket.socket]:
            """Nothing is handed off while an agent is stalled, which is common in a guest."""

            def attempt() -> tuple[socket.socket, socket.socket] | None:
                with suppress(ConnectionRefusedError):
                    return dial()
                return None

            return wait_for(attempt, "a connection to be handed off")

        def works(client: socket.socket, server: socket.socket) -> bool:
            client.sendall(b"request")
            return server.recv(100) == b"request"

        lead_to(owner, router)
        control, stays, moves, outlives = dial(), dial(), dial(), dial()
        lead_to(other, router)
        control[0].sendall(b"request")
        with pytest.raises(ConnectionResetError):
            control[0].recv(1)
        lead_to(owner, router)
        with both(hosts) as (first, second):
            assert works(*stays)
            assert first.stats().miss_flooded == 0
            wait_for(lambda: second.status()["services"][0]["takers"], "the owner's offer")
            lead_to(other, router)
            assert works(*moves)
            handed_off = dial_until_accepted()
            assert works(*handed_off)
            assert first.status()["services"][0]["connections_kept"] == 1
            first.stop(stay_attached=True)
            second.stop(stay_attached=True)
            time.sleep(HEARTBEAT_LIMIT_NS / 1e9)
            assert works(*outlives), "only the XDP programs run now"
        for sock in (listener, *control, *stays, *moves, *outlives, *handed_off):
            sock.close()


def test_stacked_vlans_and_802_1ad_are_refused() -> None:
    with own_namespaces() as make:
        host = make("v")
        host.ip("link add port0 type veth peer name far0")
        host.ip("link add link port0 name single type vlan id 7")
        host.ip("link add link single name stacked type vlan id 8")
        host.ip("link add link port0 name service type vlan protocol 802.1ad id 9")

        def objection(name: str) -> str:
            return why_unusable(netlink.link(name))[0]

        assert host.run(objection, "single") == ""
        assert "stacked VLAN tags" in host.run(objection, "stacked")
        assert "802.1ad tags" in host.run(objection, "service")
