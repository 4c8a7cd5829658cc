# SPDX-License-Identifier: BSD-2-Clause
"""Defines the uplinks, the XDP modes, the offloads and the firewalls of generated POPs."""

from __future__ import annotations

import subprocess
from functools import cache, partial
from typing import Final

from pyxdp_gossip.config.gossip import DEFAULT_PORT
from pyxdp_gossip.popbox import names
from tests.box.combinations.pop import ADMIN_PORT, Pop, Value
from tests.box.network import two_uplinks
from tests.box.situations.runner.situation import Clients

TAG: Final = 7
BULK: Final = Clients("bulk uploads", "asks", 4, pause_s=2, body=1_000_000)  # GRO merges these.
# The timer lets a veth merge segments, as the interrupt moderation of a NIC does.
MERGES: Final = """ethtool -K {device} gro on
unshare -m sh -ec 'mount -t sysfs sysfs /sys
  echo 50000 > /sys/class/net/{device}/gro_flush_timeout'
"""
# It admits the services, and of the agents' traffic only what docs/guide/deploy.md lists.
FIREWALL: Final = """nft -f - <<'END'
table inet firewall {{
 chain input {{
  type filter hook input priority 0; policy drop
  iif lo accept
  ct state established,related accept
  meta l4proto {{ icmp, icmpv6, igmp }} accept
  tcp flags & (syn | ack) == syn tcp dport {{ {admin}, 80-8999 }} accept
  udp dport {{ 80, 8443, {gossip}, 6080 }} accept
  {last}
 }}
}}
END
"""


def addresses(host: int, device: str = "eth0", prefix: int = 24) -> str:
    """Returns the `ip -batch` lines that configure a host's uplink."""
    own = names.host_address(host)
    return f"""addr replace {own.ipv4}/{prefix} dev {device}
addr replace {own.ipv6}/64 dev {device} nodad
route replace default via {names.ROUTER4} dev {device} onlink
route replace ::/0 via {names.ROUTER6} dev {device}
"""


def _readdress(pop: Pop, device: str, prefix: int) -> None:
    flush = f"addr flush dev {pop.device} scope global\n"
    pop.device, pop.uplinks = device, (device,)
    pop.addresses = partial(addresses, device=device, prefix=prefix)
    for host in pop.box.host_ids:
        pop.ip(host, flush + pop.addresses(host))


def _bridge(pop: Pop) -> None:
    for host in pop.box.host_ids:
        mac = names.host_address(host).mac
        pop.ip(host, f"""link add br0 address {mac} mtu {pop.mtu} type bridge mcast_snooping 0
link set eth0 master br0
link set br0 up
""")  # fmt: skip
    _readdress(pop, "br0", 24)


def _macvlan(pop: Pop) -> None:
    """The router sends to a virtual MAC address, as with VRRP. The addresses stay on eth0."""
    router, lines = pop.box.router_namespace(), ""
    routes = f"""route replace default via {names.ROUTER4} dev mv0 onlink metric 2000
route replace ::/0 via {names.ROUTER6} dev mv0 onlink metric 2000
"""
    for host in pop.box.host_ids:
        own, mac = names.host_address(host), f"00:00:5e:00:01:{host:02x}"
        pop.ip(host, f"link add mv0 link eth0 address {mac} up type macvlan\n{routes}")
        lines += f"bridge fdb replace {mac} dev {names.host_port(host)} master static\n"
        for address in (own.ipv4, own.ipv6):
            lines += f"ip neigh replace {address} lladdr {mac} dev {names.BRIDGE} nud permanent\n"
    pop.box.run_in(router, ["sh", "-e", "-s"], lines)
    pop.uplinks = ("mv0",)


def _bond(pop: Pop) -> None:
    for host in pop.box.host_ids:
        pop.ip(host, f"""link add bond0 mtu {pop.mtu} type bond mode active-backup miimon 100
link set eth0 down
link set eth0 master bond0
link set bond0 up
""")  # fmt: skip
    _readdress(pop, "bond0", 24)


def _vlan(pop: Pop) -> None:
    """The switch passes only frames that have the tag, and removes it for the router."""
    lines = f"""ip link set {names.BRIDGE} type bridge vlan_filtering 1 vlan_default_pvid 0
bridge vlan add dev {names.BRIDGE} vid {TAG} pvid untagged self
"""
    below, device = pop.device, f"{pop.device}.{TAG}"
    for host in pop.box.host_ids:
        port, mac = names.host_port(host), names.host_address(host).mac
        lines += f"bridge vlan add dev {port} vid {TAG}\n"
        lines += f"bridge fdb replace {mac} dev {port} vlan {TAG} master static\n"
        pop.ip(host, f"link add link {below} name {device} up type vlan id {TAG}\n")
    pop.box.run_in(pop.box.router_namespace(), ["sh", "-e", "-s"], lines)
    _readdress(pop, device, 24)


def _vlan_on_bond(pop: Pop) -> None:
    _bond(pop)
    _vlan(pop)


def _two_uplinks(pop: Pop) -> None:
    """The files are those that the note of `init` asks for: they name no interface."""
    box, both = pop.box, two_uplinks.BOTH
    two_uplinks.plug(box, pop.mtu)
    pop.uplinks = two_uplinks.DEVICES
    pop.addresses = lambda host: addresses(host) + two_uplinks.default_route(both)
    for host in box.host_ids:
        pop.set("host", (host,), address=two_uplinks.address(host))
    pop.set("gossip", group=None, members=[two_uplinks.address(host) for host in box.host_ids])

    def route(hosts: list[int]) -> None:
        box.set_next_hops(hosts)
        two_uplinks.route_clients(box, both, hosts)

    pop.route = route


def _merge(pop: Pop) -> None:
    for host in pop.box.host_ids:
        for device in two_uplinks.DEVICES if len(pop.uplinks) > 1 else ("eth0",):
            pop.box.shell(host, MERGES.format(device=device))


def _firewall(pop: Pop, last: str) -> None:
    for host in pop.box.host_ids:
        pop.box.shell(host, FIREWALL.format(admin=ADMIN_PORT, gossip=DEFAULT_PORT, last=last))


@cache
def missing_uplinks() -> tuple[str, ...]:
    """Returns the uplinks whose devices this kernel lacks. A distribution's kernel has them all."""
    script = "ip link add bond0 type bond; ip link add link bond0 type vlan id 1"
    tried = subprocess.run(["unshare", "-rn", "sh", "-ec", script], capture_output=True)
    return tuple(STACKED) if tried.returncode else ()


STACKED: Final = {"VLAN": Value(_vlan), "bond": Value(_bond), "VLAN-on-bond": Value(_vlan_on_bond)}
UPLINKS: Final = {
    "plain": Value(),
    "/32": Value(partial(_readdress, device="eth0", prefix=32)),
    "bridge": Value(_bridge),
    "macvlan": Value(_macvlan),
    "two": Value(_two_uplinks),
    **STACKED,
}
MODES: Final = {
    "native": Value(),
    "generic": Value(lambda pop: pop.set("dataplane", mode="skb")),
}
OFFLOADS: Final = {"off": Value(), "on": Value(_merge, clients=(BULK,))}
FIREWALLS: Final = {
    "none": Value(),
    "drops": Value(partial(_firewall, last="")),
    "rejects": Value(partial(_firewall, last="meta l4proto tcp reject with tcp reset")),
}
