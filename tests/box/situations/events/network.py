# SPDX-License-Identifier: BSD-2-Clause
"""Defines the actions of situations that affect the network between the hosts of a POP."""

from __future__ import annotations

from typing import Final

from pyxdp_gossip.config.gossip import DEFAULT_PORT
from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.namespaces import create_namespaces
from tests.box.situations.runner.problems import SPLIT, causes
from tests.box.situations.runner.situation import SLOW_PROXY_PORT, Action
from tests.box.situations.runner.stage import Stage

MULTICAST: Final = "ip daddr 224.0.0.0/4"
GOSSIP: Final = f"udp dport {DEFAULT_PORT}"
TUNNEL: Final = "udp dport 6080"
ONE_IN_TWENTY: Final = "numgen random mod 20 == 0"
THREE_IN_TEN: Final = "numgen random mod 10 < 3"
ONE_PATH_IN_FOUR: Final = f"{TUNNEL} udp sport & 3 == 1"
"""Matches the tunnel packets on one of four parallel links, which switches select by port hash."""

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


@causes("answers_lost")
def hypervisors_track_connections(stage: Stage) -> None:
    """Puts each host behind a hypervisor that filters packets with its own connection tracking.

    OpenStack's security groups and Proxmox work like this. Only IPv4 is set up.
    """
    box = stage.box
    for host in box.host_ids:
        own, space = names.host_address(host), box.host_namespace(host)
        hypervisor = box.client_namespace(100 + host)  # The box removes namespaces named like this.
        create_namespaces(hypervisor)
        box.run_in(space, ["ip", "link", "set", "eth0", "down", "netns", hypervisor, "name", "up0"])
        ports = f"{names.VIP_PORT}, {SLOW_PROXY_PORT}"
        words = {"mtu": names.POP_MTU, "vip": names.VIP4, "ports": ports}
        script = HYPERVISOR.format(host=host, mac=own.mac, space=space, **words)
        box.run_in(hypervisor, ["sh", "-ec", script])
        to_router = {"router": names.ROUTER4, "router_mac": names.ROUTER_MAC}
        script = VIRTUAL_MACHINE.format(address=own.ipv4, **to_router)
        box.run_in(space, ["sh", "-ec", script])


def switch_drops(
    match: str,
    *,
    to: tuple[int, ...] = (),
    by: tuple[int, ...] = (),
    is_excuse: bool = True,
    name: str = "lost",
) -> Action:
    """Makes the switch between the hosts drop some packets.

    Args:
        match: An nftables expression that selects the packets, such as `MULTICAST`.
        to: The hosts whose incoming packets are dropped.
        by: The hosts whose outgoing packets are dropped.
        is_excuse: Whether the loss excuses resets of these hosts' sessions.
        name: The name to pass to `switch_recovers`.
    """

    @causes(*SPLIT)
    def act(stage: Stage) -> None:
        if is_excuse:
            stage.excuse(*to, *by)
        rules = [f'oifname "{names.host_port(host)}" {match} drop;' for host in to]
        rules += [f'iifname "{names.host_port(host)}" {match} drop;' for host in by]
        chain = f"chain {name} {{ type filter hook forward priority 0; {' '.join(rules)} }}"
        table = f"table bridge {name} {{\n{chain}\n}}\n"
        stage.box.run_in(stage.box.router_namespace(), ["nft", "-f", "-"], table)

    return act


def switch_recovers(name: str) -> Action:
    """Removes the rules that `switch_drops` added under this name."""

    def act(stage: Stage) -> None:
        space = stage.box.router_namespace()
        stage.box.run_in(space, ["nft", f"delete table bridge {name}"])

    return act


@causes(*SPLIT)
def hosts_isolated(stage: Stage) -> None:
    """Isolates the hosts as a private VLAN does: each reaches the router, but no other host."""
    stage.excuse(*stage.box.host_ids)
    for host in stage.box.host_ids:
        port = ["bridge", "link", "set", "dev", names.host_port(host), "isolated", "on"]
        stage.box.run_in(stage.box.router_namespace(), port)


def switch_learns(*hosts: int) -> Action:
    """Removes these hosts' static entries from the switch, so that it learns their MAC addresses.

    Like any real switch, it then forgets a host whose link fails, and floods the packets for it.
    """

    def act(stage: Stage) -> None:
        for host in hosts:
            entry = [names.host_address(host).mac, "dev", names.host_port(host), "master"]
            stage.box.run_in(stage.box.router_namespace(), ["bridge", "fdb", "del", *entry])

    return act


def clients_far_away(stage: Stage) -> None:
    """Sets the clients' minimum RTO for IPv4 to 0.25 s, as if they were 50 ms from the hosts."""
    for client in stage.box.client_ids:
        gateway, source = names.CLIENT_GATEWAY4, names.client_address(client).ipv4
        route = f"default via {gateway} dev eth0 src {source} rto_min 250ms"
        space = stage.box.client_namespace(client)
        stage.box.run_in(space, ["ip", "route", "replace", *route.split()])


def replies_lost(stage: Stage) -> None:
    """Drops all packets towards the clients, as their ISP might. Their own packets still arrive."""
    # Match the output interface, not the input interface. If the kernel also filters bridged
    # packets, the packets between the hosts have the same input interface as the replies.
    ports = ", ".join(names.client_port(client) for client in stage.box.client_ids)
    rule = f"oifname {{ {ports} }} drop"
    chain = f"chain lost {{ type filter hook forward priority 0; {rule}; }}"
    stage.box.run_in(stage.box.router_namespace(), ["nft", f"table inet provider {{ {chain}; }}"])


def replies_arrive(stage: Stage) -> None:
    """Ends the loss that `replies_lost` started."""
    stage.box.run_in(stage.box.router_namespace(), ["nft", "delete table inet provider"])
