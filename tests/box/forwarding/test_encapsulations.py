# SPDX-License-Identifier: BSD-2-Clause
"""Tests that connections survive in each tunnel format, over an IPv4 or IPv6 underlay."""

import socket

import pytest

from pyxdp_gossip import RemoteNode, Session
from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.agents import Settings
from pyxdp_gossip.popbox.crowd import Crowd
from pyxdp_gossip.popbox.namespaces import inside
from tests.box.kept import KeepPop
from tests.box.packets.udp_sockets import udp_socket
from tests.box.pop import assert_nothing_broke, change_hops, nothing_misdelivered
from tests.box.sockets import VIPS
from tests.box.table_truth import wait_tables_match
from tests.box.traffic import Connection, session_of
from tests.waiting import WAIT_TIMEOUT_S, wait_for

pytestmark = pytest.mark.slow

CONNECTIONS = 40
SO_NO_CHECK = 11  # With this option, a socket sends UDP over IPv4 without a checksum.
REFUSED = ("tunnel_malformed", "tunnel_bad_cookie", "tunnel_bad_source")
GROUPS = {4: "239.192.7.1:7946", 6: "[ff05::7:1]:7946"}
# All other tests use GUE over IPv4. test_formats_bpf.py covers every other combination.
FORMATS = [("gue", 6), ("geneve", 6), ("vxlan", 4), ("ipip", 6)]


def settings(encapsulation: str, version: int, plane: str) -> Settings:
    """Returns the agents' configuration."""
    return {
        "gossip": {"group": GROUPS[version]},
        "dataplane": {"encapsulation": encapsulation, "vni": 7, "plane": plane},
        "table": {"sessions_v4": 4096, "sessions_v6": 4096},
    }


@pytest.mark.parametrize(("encapsulation", "version"), FORMATS)
def test_connections_of_both_families_survive_in_each_tunnel_format(
    keep_pop: KeepPop, encapsulation: str, version: int
) -> None:
    plane = "xdp" if encapsulation == "vxlan" else "xsk"
    pop = keep_pop(settings=settings(encapsulation, version, plane), hosts=2)
    box = pop.box
    with nothing_misdelivered(box), Crowd(box, CONNECTIONS, seed=version) as crowd:
        crowd.wait_ready()
        assert wait_tables_match(box) == CONNECTIONS
        # Packets may have been refused at the start, before the hosts had all joined.
        refused = {name: pop.count_all(name) for name in REFUSED}
        change_hops(box, 3, version, crowd)
        box.set_next_hops([1])
        made = [Connection(box, family).connect() for family in (4, 6)]
        assert [connection.ask() for connection in made] == [1, 1]
        pop.wait_owner(session_of(made[0].port), 1)
        box.set_next_hops([2])
        assert [connection.ask() for connection in made] == [1, 1], "strays"
        pop.forget(2, session_of(made[0].port))
        assert made[0].ask() == 1, "a flood"
        assert pop.count(2, "miss_flooded") > 0
        assert pop.count(1, "delivered_flood") > 0
        box.set_next_hops(box.host_ids)
        change_hops(box, 2, version + 1, crowd)
        assert pop.count_all("delivered_stray") > 0
        assert_nothing_broke(crowd.finish())
        for connection in made:
            connection.close()
    assert {name: pop.count_all(name) for name in REFUSED} == refused


@pytest.mark.parametrize("plane", ["xsk", "xdp"])
def test_datagrams_that_have_no_usable_checksum_pass_a_tunnel_over_ipv6(
    make_box, plane: str
) -> None:
    box = make_box(hosts=2, mtu=1600)
    udp = [{"vip": vip, "port": names.VIP_PORT, "protocol": "udp"} for vip in VIPS.values()]
    box.start_agents(settings=settings("gue", 6, plane) | {"service": udp})
    for family, size, no_check in ((4, 100, 1), (4, 4000, 0), (6, 4000, 0)):
        vip = (VIPS[family], names.VIP_PORT)
        with (
            udp_socket(box.client_namespace(1), family, "", 0) as client,
            udp_socket(box.host_namespace(1), family, *vip) as server,
        ):
            client.connect(vip)
            client.setsockopt(socket.SOL_SOCKET, SO_NO_CHECK, no_check)
            session = Session.udp(client.getsockname()[:2], vip)
            RemoteNode(box.agent(1).config).claim(session)
            other = RemoteNode(box.agent(2).config)
            wait_for(lambda: other.owner(session) == 1, "the claim")  # noqa: B023
            box.set_next_hops([2])
            client.send(bytes(size))
            assert server.recv(2 * size) == bytes(size)


def test_fragments_of_the_hosts_own_vxlan_network_arrive(make_box) -> None:
    box = make_box(hosts=2)
    for host, other in ((1, 2), (2, 1)):
        box.shell(
            host,
            f"""ip link add overlay up mtu 1450 type vxlan id 4096 dstport 4789 \\
                remote {names.host_address(other).ipv4}
            ip addr add 10.244.0.{host}/24 dev overlay""",
        )
    box.start_agents(settings=settings("vxlan", 4, "xdp"))
    with inside(box.host_namespace(1)):
        sender = socket.socket(type=socket.SOCK_DGRAM)
    with inside(box.host_namespace(2)):
        receiver = socket.socket(type=socket.SOCK_DGRAM)
    with sender, receiver:
        receiver.bind(("10.244.0.2", 0))
        receiver.settimeout(WAIT_TIMEOUT_S)
        sender.sendto(bytes(3000), receiver.getsockname())
        assert receiver.recv(4000) == bytes(3000)
