# SPDX-License-Identifier: BSD-2-Clause
"""Tests hosts whose interface is a bond, and the error if a bond's port is configured instead."""

from __future__ import annotations

from pathlib import Path

from pyxdp_gossip.afxdp.xsk_program import XskProgram
from pyxdp_gossip.agent.dataplane.checks.interface_hint import why_unusable
from pyxdp_gossip.linux import netlink
from tests.kernel.dataplane_fixture import own_namespaces
from tests.vm.guest.two_hosts import PORTS, connect_bond, two_hosts, upload_over_a_change


def test_bond_uploads_survive_a_next_hop_change_and_a_failover(tmp_path: Path) -> None:
    with two_hosts(tmp_path, connect_bond) as (hosts, router):

        def fail_over() -> None:
            for host in hosts:
                host.namespace.ip(f"link set {PORTS[0]} down")

        counted = upload_over_a_change(hosts, router, fail_over)
        assert counted.handed_over == 0, "the kernel drops what a bond's XDP program redirects"


def test_bond_port_is_refused_with_the_name_of_its_bond() -> None:
    with own_namespaces() as make:
        host = make("b")
        host.ip("link add bond0 type bond mode active-backup")
        host.ip("link add port0 type veth peer name far0")
        host.ip("link set port0 master bond0")

        def objection(name: str) -> tuple[str, str]:
            return why_unusable(netlink.link(name))

        expected = ("port0 belongs to the bond bond0", 'set [host] interface = "bond0"')
        assert host.run(objection, "port0") == expected
        assert host.run(objection, "bond0") == ("", "")
        ports = host.run(lambda: netlink.xdp_ports(netlink.link("bond0")))
        assert [port.name for port in ports] == ["port0"]


def test_program_for_sockets_is_generic_on_a_bond() -> None:
    with own_namespaces() as make:
        host = make("b")
        host.ip("link add bond0 type bond mode active-backup")
        with host.run(XskProgram, "bond0") as program:
            assert program.mode == "skb"
