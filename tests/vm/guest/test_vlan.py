# SPDX-License-Identifier: BSD-2-Clause
"""Tests hosts whose interface is a VLAN device. The XDP program attaches to its parent device."""

from __future__ import annotations

from pathlib import Path

from pyxdp_gossip import netlink
from pyxdp_gossip.dataplane.checks.interface_hint import why_unusable
from tests.kernel.agent_host import DEVICE, AgentHost
from tests.kernel.dataplane_fixture import own_namespaces
from tests.kernel.namespaces import Namespace
from tests.vm.guest.two_hosts import link_to_bridge, two_hosts, upload_over_a_change

TAG = 7
VLAN = f"{DEVICE}.{TAG}"


def connect(host: AgentHost, router: Namespace) -> str:
    """Connects the host to the router so that all of its traffic has a VLAN tag."""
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
