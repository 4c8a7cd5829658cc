# SPDX-License-Identifier: BSD-2-Clause
"""Queries, changes and monitors the kernel's links, routes, neighbours, sockets and tc filters.

Every function operates on the calling thread's network namespace. The commonly used functions,
such as `link()` and `resolve()`, are exported here.

* `socket.py` sends a request and reads its reply. `messages.py` packs and parses the messages.
* `interfaces.py` queries interfaces and addresses, and `ethtool.py` drivers and offloads.
* `flood_group.py` keeps an interface in the flood group, using `group_address.py`.
* `device.py` queries a device's XDP features. `veth_peer.py` finds the peer of a veth.
* `routes.py` resolves next hops and manages neighbours, using `route_messages.py`.
* `table_routes.py` adds and removes the routes that a routing daemon announces.
  `route_deletions.py` reports their deletion.
* `monitor.py` reports changes of links, addresses, routes and neighbours.
* `sock_diag.py`, `listeners.py` and `tcp_info.py` query sockets.
* `conntrack.py` reports closed connections behind NAT. `nat_rules.py` detects DNAT rules, and
  `dnat_match.py` parses them.
* `unsupported_services.py` detects services behind IPVS or in another namespace.
* `ipsec.py` detects IPsec policies.
* `tc_filter.py` attaches a BPF program as a tc filter.
* `socket_buffers.py` and `vrf.py` set socket options.
"""

from pyxdp_gossip.netlink.conntrack import ConntrackListener, tracked_connections
from pyxdp_gossip.netlink.ethtool import (
    has_rx_vlan_offload,
    has_tx_checksum_offload,
    private_flags,
    rx_ring_size,
)
from pyxdp_gossip.netlink.group_address import join_group_address, leave_group_address
from pyxdp_gossip.netlink.interfaces import (
    Link,
    addresses_of,
    current_mtu,
    device_of,
    duplicates,
    first_address,
    index_of,
    interface_with,
    link,
    link_exists,
    lowest_devices,
    queues,
    stack_tx_queues,
    xdp_ports,
)
from pyxdp_gossip.netlink.monitor import NetlinkMonitor
from pyxdp_gossip.netlink.nat_rules import has_dnat_rules, ruleset_version
from pyxdp_gossip.netlink.routes import (
    Neighbour,
    NextHop,
    gateway_ifindex,
    keep_neighbour,
    kept_neighbours,
    local_addresses,
    path_mtu,
    release_neighbour,
    resolve,
)
from pyxdp_gossip.netlink.sock_diag import netns_cookie

__all__ = [
    "ConntrackListener",
    "Link",
    "Neighbour",
    "NetlinkMonitor",
    "NextHop",
    "addresses_of",
    "current_mtu",
    "device_of",
    "duplicates",
    "first_address",
    "gateway_ifindex",
    "has_dnat_rules",
    "has_rx_vlan_offload",
    "has_tx_checksum_offload",
    "index_of",
    "interface_with",
    "join_group_address",
    "keep_neighbour",
    "kept_neighbours",
    "leave_group_address",
    "link",
    "link_exists",
    "local_addresses",
    "lowest_devices",
    "netns_cookie",
    "path_mtu",
    "private_flags",
    "queues",
    "release_neighbour",
    "resolve",
    "ruleset_version",
    "rx_ring_size",
    "stack_tx_queues",
    "tracked_connections",
    "xdp_ports",
]
