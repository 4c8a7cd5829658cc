# SPDX-License-Identifier: BSD-2-Clause
"""Generates the shell script that sets up links and addresses in each namespace, without I/O."""

from collections.abc import Iterable, Sequence

from pyxdp_gossip.popbox import names

OFFLOADS = "tx off tso off gso off gro off"
"""The offloads to disable. If they were enabled, a veth would pass on packets that are not yet
checksummed or segmented, and such a packet would be invalid after encapsulation."""


def batch(lines: Iterable[str]) -> str:
    """Returns a shell command that runs all lines in one `ip` process."""
    return "ip -batch - <<'END'\n" + "".join(f"{line}\n" for line in lines) + "END\n"


def set_sysctls(values: Iterable[tuple[str, int]]) -> str:
    """Returns shell commands that set sysctls in the network namespace in which they run."""
    return "".join(f"echo {value} > /proc/sys/net/{key}\n" for key, value in values)


def off_everywhere(family: str, key: str) -> list[tuple[str, int]]:
    return [(f"{family}/conf/{scope}/{key}", 0) for scope in ("all", "default")]


def common_sysctls() -> list[tuple[str, int]]:
    """Returns sysctls that turn off duplicate address detection and router advertisements."""
    return [
        *off_everywhere("ipv6", "accept_dad"),
        *off_everywhere("ipv6", "accept_ra"),
        ("ipv6/conf/default/dad_transmits", 0),
    ]


def router_sysctls() -> list[tuple[str, int]]:
    """Returns the router's sysctls.

    ECMP hashes the 5-tuple, so that the connections of one client are spread over the hosts.
    """
    return [
        *common_sysctls(),
        ("ipv4/ip_forward", 1),
        ("ipv6/conf/all/forwarding", 1),
        *off_everywhere("ipv4", "send_redirects"),
        ("ipv4/fib_multipath_hash_policy", 1),
        ("ipv6/fib_multipath_hash_policy", 1),
    ]


def _host_links(pid: int, host: int, mtu: int) -> list[str]:
    port = names.host_port(host)
    peer = f"name eth0 mtu {mtu} address {names.host_address(host).mac}"
    return [
        f"link add name {port} mtu {mtu} type veth "
        f"peer {peer} netns {names.host_namespace(pid, host)}",
        f"link set {port} master {names.BRIDGE} up",
    ]


def _host_neighbours(host: int) -> list[str]:
    address = names.host_address(host)
    return [
        f"neigh add {address.ipv4} lladdr {address.mac} dev {names.BRIDGE} nud permanent",
        f"neigh add {address.ipv6} lladdr {address.mac} dev {names.BRIDGE} nud permanent",
    ]


def _client_links(pid: int, client: int) -> list[str]:
    port, address = names.client_port(client), names.client_address(client)
    peer = f"name eth0 mtu {names.CLIENT_MTU} address {address.mac}"
    return [
        f"link add name {port} mtu {names.CLIENT_MTU} address {names.client_gateway_mac(client)} "
        f"type veth peer {peer} netns {names.client_namespace(pid, client)}",
        f"link set {port} up",
        f"addr add {names.CLIENT_GATEWAY4}/32 dev {port}",
        f"addr add {names.CLIENT_GATEWAY6}/128 dev {port} nodad",
        f"route add {address.ipv4}/32 dev {port}",
        f"route add {address.ipv6}/128 dev {port}",
        f"neigh add {address.ipv4} lladdr {address.mac} dev {port} nud permanent",
        f"neigh add {address.ipv6} lladdr {address.mac} dev {port} nud permanent",
    ]


def router_script(
    pid: int, hosts: int, clients: int, multicast: bool = True, mtu: int = names.POP_MTU
) -> str:
    """Returns the script that creates the bridge, all links, and the static neighbours and routes.

    Each host gets a static entry in the bridge's forwarding database, which remains when a dead
    host's link is down. Without the entry, the bridge would flood packets for the dead host to all
    other hosts. If `multicast` is false, the hosts do not receive each other's multicast. The
    router's multicast and all broadcasts are still delivered.
    """
    bridge = names.BRIDGE
    lines = [
        "link set lo up",
        f"link add name {bridge} mtu {mtu} address {names.ROUTER_MAC} type bridge mcast_snooping 0",
        f"link set {bridge} up",
        f"addr add {names.ROUTER4}/24 dev {bridge}",
        f"addr add {names.ROUTER6}/64 dev {bridge} nodad",
    ]
    for host in range(1, hosts + 1):
        lines += _host_links(pid, host, mtu) + _host_neighbours(host)
    for client in range(1, clients + 1):
        lines += _client_links(pid, client)
    ports = [names.host_port(host) for host in range(1, hosts + 1)]
    ports += [names.client_port(client) for client in range(1, clients + 1)]
    forwarding = [_host_forwarding(host, multicast) for host in range(1, hosts + 1)]
    offloads = [f"ethtool -K {port} {OFFLOADS}\n" for port in ports]
    return "".join([set_sysctls(router_sysctls()), batch(lines), *forwarding, *offloads])


def _host_forwarding(host: int, multicast: bool) -> str:
    port = names.host_port(host)
    entry = f"bridge fdb replace {names.host_address(host).mac} dev {port} master static\n"
    return entry + ("" if multicast else f"bridge link set dev {port} mcast_flood off\n")


def new_port_script(pid: int, host: int, multicast: bool, mtu: int) -> str:
    """Returns the script that connects a rebooted host to the bridge again.

    The script adds no neighbour entries, because the router still has those of the host.
    """
    offloads = f"ethtool -K {names.host_port(host)} {OFFLOADS}\n"
    return batch(_host_links(pid, host, mtu)) + _host_forwarding(host, multicast) + offloads


def host_script(host: int, tcp_syncookies: int | None) -> str:
    """Returns the script that gives a host its addresses, VIPs on loopback, and default routes.

    Only the router's neighbour entry is static. The entries for the other hosts are left for the
    kernel to resolve, because the agent monitors the state of those entries.
    """
    address = names.host_address(host)
    sysctls = [
        *common_sysctls(),
        ("ipv6/conf/eth0/accept_dad", 0),
        ("ipv6/conf/eth0/accept_ra", 0),
        ("ipv4/conf/all/arp_ignore", 1),
        ("ipv4/conf/all/arp_announce", 2),
    ]
    if tcp_syncookies is not None:
        sysctls.append(("ipv4/tcp_syncookies", tcp_syncookies))
    lines = [
        "link set lo up",
        f"addr add {names.VIP4}/32 dev lo",
        f"addr add {names.VIP6}/128 dev lo nodad",
        "link set eth0 up",
        f"addr add {address.ipv4}/24 dev eth0",
        f"addr add {address.ipv6}/64 dev eth0 nodad",
        f"neigh add {names.ROUTER4} lladdr {names.ROUTER_MAC} dev eth0 nud permanent",
        f"neigh add {names.ROUTER6} lladdr {names.ROUTER_MAC} dev eth0 nud permanent",
        f"route add default via {names.ROUTER4}",
        f"route add ::/0 via {names.ROUTER6} dev eth0",
    ]
    return set_sysctls(sysctls) + batch(lines)


def client_script(client: int) -> str:
    address, gateway_mac = names.client_address(client), names.client_gateway_mac(client)
    sysctls = [
        *common_sysctls(),
        ("ipv6/conf/eth0/accept_dad", 0),
    ]
    lines = [
        "link set lo up",
        "link set eth0 up",
        f"addr add {address.ipv4}/32 dev eth0",
        f"addr add {address.ipv6}/128 dev eth0 nodad",
        f"neigh add {names.CLIENT_GATEWAY4} lladdr {gateway_mac} dev eth0 nud permanent",
        f"neigh add {names.CLIENT_GATEWAY6} lladdr {gateway_mac} dev eth0 nud permanent",
        f"route add {names.CLIENT_GATEWAY4} dev eth0",
        f"route add {names.CLIENT_GATEWAY6} dev eth0",
        f"route add default via {names.CLIENT_GATEWAY4} dev eth0 src {address.ipv4}",
        f"route add ::/0 via {names.CLIENT_GATEWAY6} dev eth0 src {address.ipv6}",
    ]
    return set_sysctls(sysctls) + batch(lines) + f"ethtool -K eth0 {OFFLOADS}\n"


def namespaces(pid: int, hosts: int, clients: int) -> Sequence[str]:
    """Returns the names of all namespaces of a box, starting with the router's."""
    of_hosts = [names.host_namespace(pid, host) for host in range(1, hosts + 1)]
    of_clients = [names.client_namespace(pid, client) for client in range(1, clients + 1)]
    return [names.router_namespace(pid), *of_hosts, *of_clients]
