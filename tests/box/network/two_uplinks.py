# SPDX-License-Identifier: BSD-2-Clause
"""Gives each host of a box a second uplink, and an address that is reachable through both."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from pyxdp_gossip.popbox import Box, names
from pyxdp_gossip.popbox.agents import GOSSIP_PORT

BRIDGES: Final = (names.BRIDGE, "pop2")
DEVICES: Final = ("eth0", "eth1")
GATEWAYS: Final = (names.ROUTER4, "10.9.0.1")
BOTH: Final = (0, 1)

ROUTER: Final = f"""
ip link add {BRIDGES[1]} mtu {{mtu}} type bridge mcast_snooping 0
ip link set {BRIDGES[1]} up
ip addr add {GATEWAYS[1]}/24 dev {BRIDGES[1]}
"""
# GRO is enabled because this end of the veth has no XDP program, and must receive XDP_TX packets.
PORT: Final = """
ip link add {port} mtu {mtu} type veth peer name eth1 mtu {mtu} netns {space}
ip link set {port} master {bridge} up
ethtool -K {port} tx off tso off gso off gro on
"""
HOST: Final = """
ip link set eth1 up
ip addr add {link}/24 dev eth1
ip addr add {address}/32 dev lo
"""


def link_address(host: int, uplink: int) -> str:
    """Returns the address of a host's uplink, which the router uses as a next hop."""
    return (names.host_address(host).ipv4, f"10.9.0.{10 + host}")[uplink]


def address(host: int) -> str:
    """Returns the host's own address, which is on its loopback interface."""
    return f"10.99.0.{host}"


def second_port(host: int) -> str:
    """Returns the name of the router's port for the host's second uplink."""
    return f"h{host}b"


def _hops(uplinks: Sequence[int], hosts: Sequence[int]) -> str:
    return " ".join(
        f"nexthop via {link_address(host, uplink)} dev {BRIDGES[uplink]}"
        for host in hosts
        for uplink in uplinks
    )


def _run(box: Box, namespace: str, script: str) -> None:
    box.run_in(namespace, ["sh", "-ec", script])


def plug(box: Box, mtu: int = names.POP_MTU) -> None:
    """Adds the second uplinks, and routes all traffic over both uplinks of all hosts."""
    router = box.router_namespace()
    _run(box, router, ROUTER.format(mtu=mtu))
    for host in box.host_ids:
        space = box.host_namespace(host)
        words = {"port": second_port(host), "space": space, "bridge": BRIDGES[1]}
        _run(box, router, PORT.format(mtu=mtu, **words))
        _run(box, space, HOST.format(link=link_address(host, 1), address=address(host)))
    route_hosts(box, BOTH)
    route_clients(box, BOTH, box.host_ids)


def default_route(uplinks: Sequence[int]) -> str:
    """Returns the `ip -batch` line that routes a host's packets over these uplinks."""
    gateways = " ".join(
        f"nexthop via {GATEWAYS[uplink]} dev {DEVICES[uplink]}" for uplink in uplinks
    )
    return f"route replace default {gateways}\n"


def route_hosts(box: Box, uplinks: Sequence[int]) -> None:
    """Routes the packets between the hosts, and those to the clients, over these uplinks."""
    own = "".join(
        f"ip route replace {address(host)}/32 {_hops(uplinks, [host])}\n" for host in box.host_ids
    )
    _run(box, box.router_namespace(), own)
    for host in box.host_ids:
        _run(box, box.host_namespace(host), f"ip {default_route(uplinks)}")


def route_clients(box: Box, uplinks: Sequence[int], hosts: Sequence[int]) -> None:
    """Routes the clients' packets to these uplinks of these hosts."""
    hops = _hops(uplinks, hosts)
    _run(box, box.router_namespace(), f"ip route replace {names.VIP4}/32 {hops}")


def settings(box: Box, host: int) -> dict[str, Any]:
    """Returns the agent settings for a host with two uplinks."""
    others = [address(other) for other in box.host_ids if other != host]
    return {
        "host": {"interfaces": list(DEVICES), "address": address(host)},
        "gossip": {"members": others, "port": GOSSIP_PORT},
    }
