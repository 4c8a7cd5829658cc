# SPDX-License-Identifier: BSD-2-Clause
"""What can go wrong in the network between the hosts of a POP, as actions of situations."""

from __future__ import annotations

from typing import Final

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.agents import GOSSIP_PORT
from tests.box.situations.situation import SLOW_PROXY_PORT, Action
from tests.box.situations.stage import Stage

MULTICAST: Final = "ip daddr 224.0.0.0/4"
GOSSIP: Final = f"udp dport {GOSSIP_PORT}"
TUNNEL: Final = "udp dport 6080"
ONE_IN_TWENTY: Final = "numgen random mod 20 == 0"
THREE_IN_TEN: Final = "numgen random mod 10 < 3"
ONE_PATH_IN_FOUR: Final = f"{TUNNEL} udp sport & 3 == 1"
"""What a link of an aggregation or of a fabric carries: switches hash the ports."""

HYPERVISOR: Final = """
ip link set lo up
ip link add vms mtu {mtu} type bridge mcast_snooping 0
ip link set vms up
ip link set up0 address 02:00:0b:08:00:{host:02x} master vms up
ip link add vm0 mtu {mtu} type veth peer name eth0 mtu {mtu} address {mac} netns {space}
ip link set vm0 master vms up
ethtool -K up0 tx off tso off gso off gro off
ethtool -K vm0 tx off tso off gso off gro on
echo 1 > /proc/sys/net/bridge/bridge-nf-call-iptables
nft -f - <<'END'
table ip security_group {{
 chain both_ways {{
  type filter hook forward priority 0; policy drop
  ct state established,related accept
  ct state invalid drop
  ip saddr {{ 10.8.0.0/24, {vip} }} accept
  tcp dport {{ {ports} }} accept
 }}
}}
END
"""
VIRTUAL_MACHINE: Final = """
ip link set eth0 up
ip addr add {address}/24 dev eth0
ip neigh add {router} lladdr {router_mac} dev eth0 nud permanent
ip route add default via {router}
"""


def hypervisors_track_connections(stage: Stage) -> None:
    """Each host is a virtual machine, and its hypervisor filters its packets by a connection
    tracking of its own: as OpenStack's security groups and Proxmox do. IPv4 alone."""
    box = stage.box
    for host in box.host_ids:
        own, space = names.host_address(host), box.host_namespace(host)
        hypervisor = box.client_namespace(100 + host)  # a name that goes with the box
        box.run_in(space, ["ip", "netns", "add", hypervisor])
        box.run_in(space, ["ip", "link", "set", "eth0", "down", "netns", hypervisor, "name", "up0"])
        ports = f"{names.VIP_PORT}, {SLOW_PROXY_PORT}"
        words = {"mtu": names.POP_MTU, "vip": names.VIP4, "ports": ports}
        script = HYPERVISOR.format(host=host, mac=own.mac, space=space, **words)
        box.run_in(hypervisor, ["sh", "-ec", script])
        to_router = {"router": names.ROUTER4, "router_mac": names.ROUTER_MAC}
        script = VIRTUAL_MACHINE.format(address=own.ipv4, **to_router)
        box.run_in(space, ["sh", "-ec", script])


def switch_drops(
    what: str,
    *,
    to: tuple[int, ...] = (),
    by: tuple[int, ...] = (),
    is_excuse: bool = True,
    name: str = "lost",
) -> Action:
    """The switch between the hosts loses some packets.

    Args:
        what: of nftables, as `MULTICAST`.
        to: on their way to these hosts.
        by: on their way from these hosts.
        is_excuse: whether sessions of these hosts may end by it.
        name: for `switch_recovers`.
    """

    def act(stage: Stage) -> None:
        if is_excuse:
            stage.excuse(*to, *by)
        rules = [f'oifname "{names.host_port(host)}" {what} drop;' for host in to]
        rules += [f'iifname "{names.host_port(host)}" {what} drop;' for host in by]
        chain = f"chain {name} {{ type filter hook forward priority 0; {' '.join(rules)} }}"
        table = f"table bridge {name} {{\n{chain}\n}}\n"
        stage.box.run_in(stage.box.router_namespace(), ["nft", "-f", "-"], table)

    return act


def switch_recovers(name: str) -> Action:
    """It loses no more of what `switch_drops` said by this name."""

    def act(stage: Stage) -> None:
        space = stage.box.router_namespace()
        stage.box.run_in(space, ["nft", f"delete table bridge {name}"])

    return act


def hosts_isolated(stage: Stage) -> None:
    """Private VLAN: each host reaches the router, and no other host."""
    stage.excuse(*stage.box.host_ids)
    for host in stage.box.host_ids:
        port = ["bridge", "link", "set", "dev", names.host_port(host), "isolated", "on"]
        stage.box.run_in(stage.box.router_namespace(), port)


def switch_learns(*hosts: int) -> Action:
    """The switch forgets where these hosts are when their links fail, as any does, and floods what
    is for them."""

    def act(stage: Stage) -> None:
        for host in hosts:
            entry = [names.host_address(host).mac, "dev", names.host_port(host), "master"]
            stage.box.run_in(stage.box.router_namespace(), ["bridge", "fdb", "del", *entry])

    return act


def clients_far_away(stage: Stage) -> None:
    """The clients' kernels repeat a question after 0.25 s, as they do 50 ms away from the hosts."""
    for client in stage.box.client_ids:
        gateway, source = names.CLIENT_GATEWAY4, names.client_address(client).ipv4
        route = f"default via {gateway} dev eth0 src {source} rto_min 250ms"
        space = stage.box.client_namespace(client)
        stage.box.run_in(space, ["ip", "route", "replace", *route.split()])


def answers_lost(stage: Stage) -> None:
    """The clients' provider loses what the hosts answer; what the clients send arrives."""
    # By the way out: where the kernel filters bridged packets, too, they have the same way in.
    ports = ", ".join(names.client_port(client) for client in stage.box.client_ids)
    rule = f"oifname {{ {ports} }} drop"
    chain = f"chain lost {{ type filter hook forward priority 0; {rule}; }}"
    stage.box.run_in(stage.box.router_namespace(), ["nft", f"table inet provider {{ {chain}; }}"])


def answers_arrive(stage: Stage) -> None:
    """The end of `answers_lost`."""
    stage.box.run_in(stage.box.router_namespace(), ["nft", "delete table inet provider"])
