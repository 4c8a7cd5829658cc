# SPDX-License-Identifier: BSD-2-Clause
"""Defines the uplinks, the XDP modes, the offloads and the firewalls of generated POPs."""

from __future__ import annotations

from functools import partial
from typing import Final

from pyxdp_gossip.config.gossip import DEFAULT_PORT
from pyxdp_gossip.popbox import names
from tests.box.combinations.pop import ADMIN_PORT, Pop, Value
from tests.box.network import two_uplinks

# The timer lets a veth merge segments, as the interrupt moderation of a NIC does.
MERGES: Final = """ethtool -K {device} gro on
unshare -m sh -ec 'mount -t sysfs sysfs /sys
  echo 50000 > /sys/class/net/{device}/gro_flush_timeout'
"""
# It admits the services, and of the agents' traffic only what docs/network.md lists.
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
    pop.device, pop.uplinks = device, (device,)
    pop.addresses = partial(addresses, device=device, prefix=prefix)
    for host in pop.box.host_ids:
        pop.ip(host, "addr flush dev eth0 scope global\n" + pop.addresses(host))


def _bridge(pop: Pop) -> None:
    for host in pop.box.host_ids:
        mac = names.host_address(host).mac
        pop.ip(host, f"""link add br0 address {mac} mtu {pop.mtu} type bridge mcast_snooping 0
link set eth0 master br0
link set br0 up
""")  # fmt: skip
    _readdress(pop, "br0", 24)


def _two_uplinks(pop: Pop) -> None:
    """The files are those that the note of `init` asks for: they name no interface."""
    box, both = pop.box, two_uplinks.BOTH
    two_uplinks.plug(box, pop.mtu)
    pop.uplinks = two_uplinks.DEVICES
    pop.addresses = lambda host: addresses(host) + two_uplinks.default_route(both)
    for host in box.host_ids:
        pop.set("host", (host,), address=two_uplinks.address(host))
    pop.set("gossip", members=[two_uplinks.address(host) for host in box.host_ids])

    def route(hosts: list[int]) -> None:
        box.set_next_hops(hosts)
        two_uplinks.route_clients(box, both, hosts)

    pop.route = route


def _merge(pop: Pop) -> None:
    for host in pop.box.host_ids:
        for device in {"eth0", *pop.uplinks} - {"br0"}:
            pop.shell(host, MERGES.format(device=device))


def _firewall(pop: Pop, last: str) -> None:
    for host in pop.box.host_ids:
        pop.shell(host, FIREWALL.format(admin=ADMIN_PORT, gossip=DEFAULT_PORT, last=last))


UPLINKS: Final = {
    "plain": Value(),
    "/32": Value(partial(_readdress, device="eth0", prefix=32)),
    "bridge": Value(_bridge),
    "two": Value(_two_uplinks),
}
MODES: Final = {
    "native": Value(),
    "generic": Value(lambda pop: pop.set("dataplane", mode="skb")),
}
OFFLOADS: Final = {"off": Value(), "on": Value(_merge)}
FIREWALLS: Final = {
    "none": Value(),
    "drops": Value(partial(_firewall, last="")),
    "rejects": Value(partial(_firewall, last="meta l4proto tcp reject with tcp reset")),
}
