# SPDX-License-Identifier: BSD-2-Clause
"""Builds a POP of three servers behind an ECMP router. Router and client are network namespaces.

client ── router ══ bridge ─┬─ host1: plain
                            ├─ host2: a VLAN on a bond, and a stateful firewall
                            └─ host3: the proxy behind DNAT
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final, TypeVar

from pyxdp_gossip.popbox import commands, names, network, routes
from tests import bpf_builds, c_programs
from tests.kernel.dataplane_fixture import own_namespaces
from tests.kernel.namespaces import Namespace, connect
from tests.servers.clients import Clients
from tests.servers.disks import FILES, Disk
from tests.servers.server import QUEUES, Server, taps_of

Result = TypeVar("Result")

# The driver needs one more queue for the frames that the XDP program sends.
MORE_QUEUES: Final = (
    f"ls /sys/class/net | grep ^en | xargs -I NIC ethtool -L NIC combined {QUEUES - 1}"
)


@dataclass(frozen=True, slots=True)
class Pop:
    """The running servers, and the namespaces in front of them."""

    router: Namespace
    client: Namespace
    servers: Sequence[Server]

    @property
    def plain(self) -> Server:
        return self.servers[0]

    @property
    def firewalled(self) -> Server:
        return self.servers[1]

    @property
    def behind_nat(self) -> Server:
        return self.servers[2]

    def on_each(
        self, function: Callable[[Server], Result], servers: Iterable[Server] = ()
    ) -> list[Result]:
        """Calls a function for all or some servers at the same time."""
        threads = ThreadPoolExecutor(len(self.servers))
        try:
            return list(threads.map(function, servers or self.servers))
        finally:
            threads.shutdown(wait=False)  # After a failure, the calls end with the servers.

    def route_to(self, *servers: Server) -> None:
        """Makes these servers the next hops of both VIPs."""
        for line in routes.change([server.number for server in servers], "plain"):
            self.router.ip(line)

    @contextmanager
    def clients(self, *servers: Server) -> Iterator[Clients]:
        """Makes all or some servers the next hops, and yields busy connections to each of them."""
        servers = servers or tuple(self.servers)
        self.route_to(*servers)
        with Clients(self.client) as clients:
            clients.open([server.name for server in servers])
            yield clients

    def change_next_hops(self, clients: Clients, *servers: Server) -> None:
        """Sends each connection through each of all or some servers, and then spreads them."""
        servers = servers or tuple(self.servers)
        for hops in (*((server,) for server in servers), servers):
            self.route_to(*hops)
            clients.request_all()


@contextmanager
def booted(disk: Disk, kernel: str, logs: Path, images: Sequence[Path] = ()) -> Iterator[Pop]:
    """Yields a POP whose proxies run, and on which pyxdp-gossip is not installed."""
    with own_namespaces() as make, ExitStack() as stack:
        router, client = make("r"), make("c")
        _connect(router, client)
        servers = []
        for number in (1, 2, 3):
            _add_ports(router, taps_of(number))
            server = Server(number, disk, kernel, router.name, logs, images)
            servers.append(stack.enter_context(closing(server)))
        pop = Pop(router, client, servers)
        roles = {pop.firewalled: add_firewall, pop.behind_nat: move_behind_nat}

        def prepare(server: Server) -> None:
            server.wait_booted()
            server.run(MORE_QUEUES)
            if server in roles:
                roles[server](server)

        pop.on_each(prepare)
        yield pop


def add_firewall(server: Server) -> None:
    """Loads a stateful firewall, now and at each boot."""
    server.upload(FILES / "firewall.nft", "/etc/nftables.conf")
    server.run("systemctl enable --now nftables")


def move_behind_nat(server: Server) -> None:
    """Replaces the server's proxy with one behind a DNAT rule, now and at each boot."""
    server.upload(FILES / "dnat.nft", "/etc/dnat.nft")
    server.upload(FILES / "behind-nat.service", "/etc/systemd/system/")
    server.run("systemctl mask --now nginx; systemctl enable --now behind-nat")


def _add_ports(router: Namespace, taps: Sequence[str]) -> None:
    """Adds a server's ports to the bridge. The ports of a bond carry only its VLAN."""
    for tap in taps:
        router.ip(f"tuntap add {tap} mode tap multi_queue")
        router.ip(f"link set {tap} mtu {names.POP_MTU} master {names.BRIDGE} up")
        if len(taps) > 1:
            program = bpf_builds.compiled(c_programs.PROGRAMS / "vlan_port.bpf.c")
            router.exec(f"tc qdisc add dev {tap} clsact")
            for hook in ("ingress", "egress"):
                router.exec(f"tc filter add dev {tap} {hook} bpf da object {program} sec {hook}")


def _connect(router: Namespace, client: Namespace) -> None:
    # Policy 3 hashes the 5-tuple from the headers. Policy 1 would use the hash of the client's
    # socket, which changes with each retransmission.
    hashing = [
        (f"{family}/fib_multipath_hash_{name}", value)
        for family in ("ipv4", "ipv6")
        for name, value in (("policy", 3), ("fields", 0x37))
    ]
    sysctls = network.set_sysctls([*network.router_sysctls(), *hashing])
    commands.run_steps([commands.script_in(router.name, "set up the router", sysctls)])
    connect(router, "client", client, "eth0")
    address = names.client_address(1)
    for line in (
        f"link add {names.BRIDGE} mtu {names.POP_MTU} up type bridge mcast_snooping 0",
        f"address add {names.ROUTER4}/24 dev {names.BRIDGE}",
        f"address add {names.ROUTER6}/64 dev {names.BRIDGE}",
        f"address add {names.CLIENT_GATEWAY4}/24 dev client",
        f"address add {names.CLIENT_GATEWAY6}/64 dev client",
    ):
        router.ip(line)
    for line in (
        f"address add {address.ipv4}/24 dev eth0",
        f"address add {address.ipv6}/64 dev eth0",
        f"route add default via {names.CLIENT_GATEWAY4}",
        f"route add default via {names.CLIENT_GATEWAY6}",
    ):
        client.ip(line)
